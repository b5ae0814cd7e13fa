"""Metrics of the clients' load.  They name no user and no key, because anybody may read them."""

from collections import Counter
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

from kvnode.api.gate import Gate
from kvnode.api.load.usage import REST, Table, Usage
from kvnode.rpc.metrics.text import Family, Labels, labelled

__all__ = ["load_metrics"]

#: How many of the heaviest clients or prefixes get a separate sample.  The others are summed as "rest".
RANKS: Final = 3


def load_metrics(gate: Gate) -> Iterator[Family]:
    meter = gate.meter
    now_s = gate.now_s()
    shares = gate.cpu.shares()
    for name, plural, table in (("client", "clients", meter.clients), ("prefix", "prefixes", meter.prefixes)):
        yield labelled(
            "gauge",
            f"kvnode_load_{name}_cores",
            f"CPU time of the heaviest {plural} in the last seconds, by rank.",
            [(labels, rate / 1e6) for labels, rate in _ranked(table, shares.of, now_s)],
        )
    yield labelled(
        "gauge",
        "kvnode_load_prefix_written_bytes_per_second",
        "New records under the prefixes that grew fastest in the last minute, by rank.",
        _ranked(meter.growth, attrgetter("written_bytes"), now_s),
    )
    windows = [((("kind", name),), window) for name, window in gate.admission.windows.items()]
    for kind, name, text, field in (
        ("gauge", "waiting_requests", "Requests in the admission queue", "waiting.count"),
        ("counter", "delayed_total", "Requests that had to wait for admission", "delayed"),
        ("counter", "refused_total", "Requests that were refused or cancelled while they waited", "refused"),
    ):
        values = [(labels, attrgetter(field)(window)) for labels, window in windows]
        yield labelled(kind, f"kvnode_admission_{name}", f"{text}, by kind.", values)


def _ranked(table: Table, value_of: Callable[[Usage], int], now_s: float) -> list[tuple[Labels, float]]:
    sums: Counter[bytes] = Counter()
    for name, usage in table.rows():
        sums[name] += value_of(usage)
    total = sums.total()
    period_s = max(now_s - table.since_s, 1.0)
    del sums[REST]
    highest = sorted([*sums.values(), *[0] * RANKS], reverse=True)[:RANKS]
    ranks = [*enumerate(highest, 1), ("rest", total - sum(highest))]
    return [((("rank", str(rank)),), value / period_s) for rank, value in ranks]
