"""Finds where one server's clients fare clearly worse than another's."""

from typing import NamedTuple

from kvtest.days.days import CALLS, RECOVERY_S
from kvtest.documents import ROOT

#: A count is clearly worse if it exceeds the other one times this factor, plus its margin.
FACTOR = 1.2
#: A member gets four calls in four seconds, which a split election can take. After a cut of 25 s, the
#: backoffs of TCP and gRPC differ by as much.
MARGINS = {
    **dict.fromkeys(CALLS, 4),
    "calls": 8,
    "bulk": 0,
    "strict": 0,
    "lease": 0,
    "watch": 0,
    "wait": 0,
    "orphan": 0,
    "late": 3,
    "recovery_s": 4,
}


class Loss(NamedTuple):
    """A loss that the comparison allows, but only while docs/differences.md has its sentence."""

    sentence: str
    days: str
    clients: str
    counts: str
    #: Every release has paid the same, so it excuses nothing beside one of them.
    is_only_beside_etcd: bool = False


TRADES = [
    Loss(
        "A client on another host that knows only the sick member",
        days="cut closed mute mtu late-link late-disk slow-leader",
        clients="one",
        counts="put get stale lock calls recovery_s",
    ),
    Loss(
        "A client that knows only a follower whose large packets get lost",
        days="mtu",
        clients="one loopback",
        counts="lease",
    ),
    Loss(
        "A client on another host that waits in the sick member's Lock or Election service",
        days="cut closed mute mtu leader-mtu late-link late-disk slow-leader",
        clients="all one",
        counts="wait",
        is_only_beside_etcd=True,
    ),
    Loss(
        "A linearizable read, if one of three voters has forwarded a write that no follower can store",
        days="leader-mtu",
        clients="all",
        counts="get",
    ),
]
KNOWN_DEFECTS = [
    Loss(
        "A client that knows only a follower whose peer connections can be opened in one direction",
        days="closed mute",
        clients="one loopback",
        counts="put get lock calls lease",
        is_only_beside_etcd=True,
    ),
    Loss(
        "Every client, while a quorum starts again",
        days="no-quorum",
        clients="all one loopback",
        counts="lease recovery_s",
        is_only_beside_etcd=True,
    ),
]


def is_allowed(day, client, count, server):
    text = " ".join((ROOT / "docs/differences.md").read_text().split())
    return any(
        loss.sentence in text
        and day in loss.days.split()
        and client in loss.clients.split()
        and count in loss.counts.split()
        and (server == "etcd" or not loss.is_only_beside_etcd)
        for loss in (*TRADES, *KNOWN_DEFECTS)
    )


def findings(day, medians, subject):
    """``medians`` has the counts by server and client."""
    medians = {
        server: {client: own | {"calls": sum(map(own.get, CALLS))} for client, own in clients.items()}
        for server, clients in medians.items()
    }
    stuck = [
        f"{day}, client {client}: it hasn't recovered after {RECOVERY_S} s"
        for client, own in medians[subject].items()
        if own["recovery_s"] >= RECOVERY_S
    ]
    return stuck + [
        f"{day}, client {client}: {count} is {own[count]:g}, and {others[client][count]:g} on {server}"
        for server, others in medians.items()
        for client, own in medians[subject].items()
        for count, margin in MARGINS.items()
        if own[count] > FACTOR * others[client][count] + margin and not is_allowed(day, client, count, server)
    ]
