"""Calculates from measured costs how busy a large Kubernetes keeps the members."""

import math
from collections.abc import Mapping
from typing import NamedTuple

__all__ = ["Cost", "markdown"]

NODES = (5_000, 30_000, 130_000)
#: For each node and second: a Lease renewal every 10 s, and as many writes for pods, statuses and events.
WRITES_PER_S = 0.2
READS_PER_S = 0.1
NODES_PER_API_SERVER = 5_000
LEAST_API_SERVERS = 3
VOTERS = 3

_ASSUMED = (
    f"Calculated, not measured. Assumed for each node: {WRITES_PER_S:g} updates per second (its Lease every "
    f"10 s, and as many other objects, all of a Lease's size) and {READS_PER_S:g} linearizable reads of one "
    f"key. There is an API server for every {NODES_PER_API_SERVER:,} nodes, at least {LEAST_API_SERVERS}, "
    "and each watches every update. Requests and watches are spread evenly over three voters and the "
    "readers. 100 % is a main thread that has a core to itself and is always busy. Lists, compactions, TLS, "
    "disk and network are left out."
)


class Cost(NamedTuple):
    """Microseconds of a main thread for each request that the cluster gets."""

    leader_us: float
    other_us: float
    """Of the busiest other member."""


def markdown(updates: Mapping[int, Cost], reads: Mapping[int, Cost], event_us: float) -> str:
    """Return the sizing table. The costs are by number of readers, with clients on all members."""
    lines = [
        _ASSUMED,
        "",
        "| nodes | updates/s | reads/s | events/s | readers | leader | busiest other | saturates first |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for nodes in NODES:
        writing, reading = nodes * WRITES_PER_S, nodes * READS_PER_S
        events = writing * max(LEAST_API_SERVERS, math.ceil(nodes / NODES_PER_API_SERVER))
        load = f"{nodes:,} | {writing:,.0f} | {reading:,.0f} | {events:,.0f}"
        for readers in updates:
            watching_us = events * event_us / (VOTERS + readers)
            leader, other = (
                {"updates": writing * update_us, "reads": reading * read_us, "watches": watching_us}
                for update_us, read_us in zip(updates[readers], reads[readers], strict=True)
            )
            leader_busy, other_busy = sum(leader.values()) / 1e6, sum(other.values()) / 1e6
            who, parts = ("the leader", leader) if leader_busy >= other_busy else ("another member", other)
            largest = max(parts, key=parts.__getitem__)
            first = (
                f"{who} at {1 / max(leader_busy, other_busy):.1f} times this load; "
                f"{largest} take {_percent(parts[largest] / sum(parts.values()))} of its time"
            )
            lines.append(
                f"| {load} | {readers} | {_percent(leader_busy)} | {_percent(other_busy)} | {first} |"
            )
            load = " | | | "
    return "\n".join(lines) + "\n"


def _percent(part: float) -> str:
    return f"{100 * part:.0f} %"
