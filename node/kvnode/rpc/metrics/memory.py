"""Metrics of the memory budget."""

from collections.abc import Iterator

from kvnode.rpc.metrics.text import Family, gauge, labelled
from kvnode.server.memory.client_budget import MemoryBudget

__all__ = ["memory_metrics"]


def memory_metrics(budget: MemoryBudget) -> Iterator[Family]:
    budget.has_changed.set()  # wake the memory monitor, so that an idle member rereads its limit
    budget.state.measure()
    yield gauge("kvnode_memory_limit_bytes", "Memory that this member may use.", budget.plan.limit)
    yield gauge(
        "kvnode_memory_budget_bytes", "Memory that this member may hold for clients.", budget.total_bytes
    )
    yield labelled(
        "gauge",
        "kvnode_memory_held_bytes",
        "Memory that is held for clients, by purpose.",
        [((("purpose", account.name),), account.held_bytes) for account in budget.accounts],
    )
    yield labelled(
        "counter",
        "kvnode_memory_refusals_total",
        "How often the memory budget had no room, by purpose.",
        [((("purpose", account.name),), account.refusals) for account in budget.accounts]
        + [((("purpose", "state"),), budget.state.refusals)],
    )
    yield labelled(
        "gauge",
        "kvnode_memory_state_bytes",
        "Memory that the data needs, by part.",
        [((("part", part),), size_bytes) for part, size_bytes in budget.state.footprint._asdict().items()],
    )
    yield gauge(
        "kvnode_memory_state_capacity_bytes",
        "Memory that the smallest member has for the data.",
        budget.state.plan.capacity,
    )
    yield gauge(
        "kvnode_memory_cached_records_bytes",
        "Spare memory that holds the keys' current records.",
        budget.state.applier().store.cache.current.memory_bytes if budget.state.applier else 0,
    )
