"""The history of a run: what clients did, what they were told, and when. Only this is checked at the end.

All times are in nanoseconds of the same monotonic clock. No value is written by more than one call.
"""

import json
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

__all__ = [
    "Call",
    "Change",
    "Fault",
    "History",
    "Hold",
    "LeaseLife",
    "Operation",
    "Result",
    "WatchLog",
    "now_ns",
    "plain",
]

now_ns = time.monotonic_ns

Outcome = Literal["ok", "failed", "unknown"]


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of a call, or the value that a key is compared with (empty if the key doesn't exist)."""

    kind: str
    key: int
    value: str = ""


@dataclass(frozen=True, slots=True)
class Result:
    """Result of an operation: value and revision of a get, or whether a delete found the key."""

    value: str = ""
    revision: int = 0
    deleted: bool = False


@dataclass(slots=True, kw_only=True)
class Call:
    """One request of a client for the keys of one group."""

    group: str
    client: int
    kind: str
    called_ns: int
    returned_ns: int = 0
    outcome: Outcome = "unknown"
    compares: Sequence[Operation] = ()
    then: Sequence[Operation] = ()
    otherwise: Sequence[Operation] = ()
    succeeded: bool = True
    results: Sequence[Result] = ()
    #: The revision in the answer's header.
    revision: int = 0
    error: str = ""

    @property
    def done(self) -> Sequence[Operation]:
        """The operations that were carried out, according to the answer."""
        return self.then if self.succeeded else self.otherwise

    @property
    def is_write(self) -> bool:
        return any(each.kind != "get" for each in (*self.then, *self.otherwise))

    @property
    def has_changed(self) -> bool:
        """Whether the call made a new revision, as far as its client knows."""
        return self.outcome == "ok" and any(
            each.kind == "put" or (each.kind == "delete" and result.deleted)
            for each, result in zip(self.done, self.results, strict=True)
        )

    def key(self, number: int) -> str:
        """The name of key ``number`` of the group."""
        return f"{self.group}/{number}"


@dataclass(frozen=True, slots=True)
class Change:
    """The effect of one event: a key's new value, or None if the key was deleted."""

    key: str
    value: str | None


@dataclass(slots=True)
class WatchLog:
    """Everything that one watch received, over all its streams."""

    name: str
    first_key: str
    end_key: str
    """Exclusive. Empty means that there is no end."""
    start_revision: int
    """The first revision that the watch asked for."""
    batches: list[tuple[int, list[tuple[int, Change]]]] = field(default_factory=list)
    """Arrival time of each batch, and its events with their revisions."""
    gaps: list[tuple[int, int]] = field(default_factory=list)
    """Ranges of revisions that were compacted before the watch asked for them."""
    bookmarks: list[tuple[int, int]] = field(default_factory=list)
    """For each progress report: the number of batches before it, and the revision that it confirms."""
    resumptions: int = 0

    @property
    def known_revision(self) -> int:
        """The revision up to which the watch has received everything, or 0.

        This may come from the last event instead of a progress report. As in etcd, a watch that starts after
        the latest revision gets no progress report until its first revision exists.
        """
        bookmarked = max((revision for _, revision in self.bookmarks), default=0)
        return max(bookmarked, self.batches[-1][1][-1][0] if self.batches else 0)

    def concerns(self, key: str) -> bool:
        return key >= self.first_key and (not self.end_key or key < self.end_key)


@dataclass(slots=True)
class LeaseLife:
    """A lease with one key, as its holder sees it."""

    key: str
    lease_id: int
    #: For each acknowledged grant or renewal: when it was requested, and the time to live in the answer.
    renewals: list[tuple[int, float]]
    #: When the holder was told that the lease has ended.
    told_lost_ns: int = 0
    #: When the holder began to revoke it.
    revoked_ns: int = 0

    def alive_until_ns(self, at_ns: int) -> float:
        """The earliest time at which the lease may end, given the renewals requested until ``at_ns``."""
        return max(asked + ttl_s * 1e9 for asked, ttl_s in self.renewals if asked <= at_ns)


@dataclass(slots=True)
class Hold:
    """One period in which a client held the lock."""

    client: int
    create_revision: int
    """The revision of its place in the queue. Later places have higher revisions."""
    locked_ns: int
    """When the client learned that it holds the lock."""
    safe_until_ns: int
    """When the client began to release the lock, or when its lease may have expired."""


@dataclass(slots=True)
class Fault:
    """One fault that the nemesis caused."""

    kind: str
    detail: str
    began_ns: int
    healed_ns: int = 0
    """When healing began."""
    ended_ns: int = 0
    """When all members served again."""
    takes_quorum: bool = False
    is_upkeep: bool = False
    """Whether this is normal maintenance, which goes on during the faults."""


def plain(record: Any) -> dict[str, Any]:
    """A record's fields as a dict for `json`. Much faster than ``dataclasses.asdict``."""
    return {name: getattr(record, name) for name in record.__slots__}


class History:
    """Everything that is checked, and the faults."""

    def __init__(self) -> None:
        self.began_ns = now_ns()
        self.calls: list[Call] = []
        self.watches: list[WatchLog] = []
        self.leases: list[LeaseLife] = []
        self.holds: list[Hold] = []
        self.faults: list[Fault] = []
        #: The clients that may choose their member.
        self.free_clients: set[int] = set()

    def save(self, directory: Path) -> None:
        """Write each part to a file, as lines of JSON."""
        for name in ("calls", "watches", "leases", "holds", "faults"):
            with (directory / f"{name}.jsonl").open("w") as file:
                for each in getattr(self, name):
                    file.write(json.dumps(each, default=plain) + "\n")
