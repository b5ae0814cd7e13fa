"""Counts requests by client and by prefix, and changes by prefix.

These are the statistics behind `kvctl top`.  Each table has one row per client or prefix, and starts empty in
each measuring period.  To bound memory, rows are limited and given out first come, first served.  Later names
share a row.  A busy client almost always gets its own, because it sends a request early in a period.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from kvnode.api.load.cost import KEY_US, REQUEST_US, WRITTEN_BYTES_PER_US
from kvnode.api.load.key_sample import KeySample
from kvnode.base.prefixes import prefix_of
from kvnode.mvcc.events import Change

__all__ = [
    "EXTRA_WORK",
    "OTHER",
    "READ",
    "REFUSAL",
    "REST",
    "ROWS",
    "WRITE",
    "Meter",
    "Table",
    "Usage",
]

#: Kinds of requests.  ``EXTRA_WORK`` belongs to a request that is counted elsewhere.
READ: Final = 0
WRITE: Final = 1
OTHER: Final = 2
EXTRA_WORK: Final = 3
REFUSAL: Final = 4

#: The first ``ROWS`` names of a period get a row each.  A later prefix is counted under its top-level folder,
#: for which the table may grow to 125 % of ``ROWS``.  A request that costs at least ``COSTLY_US`` still gets
#: its own row until the table reaches 150 %.  Everything else is counted under ``REST``.
ROWS: Final = 1000
COSTLY_US: Final = 1000
#: The shared row for all names without a separate row.  No client and no prefix has this name.
REST: Final = b"rest"


class Usage:
    """One row.  ``load.proto`` describes the fields."""

    def __init__(self) -> None:
        self.reads = 0
        self.writes = 0
        self.other_requests = 0
        self.refused = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self.cost_us = 0
        self.duration_us = 0
        self.events = 0
        self.written_bytes = 0
        self.created_keys = 0
        self.deleted_keys = 0

    def add(self, kind: int, cost_us: int, received_bytes: int, sent_bytes: int, duration_us: int) -> None:
        if kind == READ:
            self.reads += 1
        elif kind == WRITE:
            self.writes += 1
        elif kind == OTHER:
            self.other_requests += 1
        elif kind == REFUSAL:
            self.refused += 1
        self.cost_us += cost_us
        self.received_bytes += received_bytes
        self.sent_bytes += sent_bytes
        self.duration_us += duration_us


class Table:
    """The rows of this period and the last."""

    def __init__(self, now_s: float, has_folders: bool) -> None:
        self._has_folders = has_folders
        self._rows: dict[bytes, Usage] = {}
        self._last_rows: dict[bytes, Usage] = {}
        #: The row that was found last.  Requests come in runs, and comparing is faster than hashing.
        self._recent_name = b""
        self._recent: Usage | None = None
        #: When the last period began, and this one.
        self.since_s = now_s
        self._begun_s = now_s
        #: The open watches.  The memory budget limits them.
        self.watches: Counter[bytes] = Counter()

    def row(self, name: bytes, cost_us: int = 0) -> Usage:
        usage = self._recent
        if usage is not None and name == self._recent_name:
            return usage
        rows = self._rows
        usage = rows.get(name)
        if usage is not None:
            self._recent_name, self._recent = name, usage
            return usage
        if len(rows) >= (ROWS * 3 // 2 if cost_us >= COSTLY_US else ROWS):
            top = name[: name.find(b"/", 1) + 1] if self._has_folders else b""
            name = top if top and (top in rows or len(rows) < ROWS * 5 // 4) else REST
        if name not in rows:
            rows[name] = Usage()
        return rows[name]

    def add_watches(self, name: bytes, change: int) -> None:
        self.watches[name] += change
        if not self.watches[name]:
            del self.watches[name]

    def begin_period(self, now_s: float) -> None:
        self._last_rows, self._rows = self._rows, {}
        self._recent = None
        self.since_s, self._begun_s = self._begun_s, now_s

    def rows(self) -> list[tuple[bytes, Usage]]:
        """Return the rows of both periods, so a name may occur twice."""
        return [*self._last_rows.items(), *self._rows.items()]


class Meter:
    """The tables of one member.  A key of None stands for a request without keys."""

    def __init__(self, now_s: float, draw: Callable[[], float]) -> None:
        self.clients = Table(now_s, False)
        self.prefixes = Table(now_s, True)
        self.growth = Table(now_s, True)
        #: The cost of all changes so far, through whichever member they came.
        self.changes_us = 0
        self.on_changes: Callable[[Sequence[Change]], None] | None = None
        self.sample = KeySample(draw)
        #: The cost that remains to be skipped before the next request is sampled.
        self._unsampled_us = 0

    def count(
        self,
        client: bytes,
        key: bytes | None,
        kind: int,
        cost_us: int,
        received_bytes: int = 0,
        sent_bytes: int = 0,
        duration_s: float = 0.0,
    ) -> None:
        duration_us = int(duration_s * 1e6)
        self.clients.row(client, cost_us).add(kind, cost_us, received_bytes, sent_bytes, duration_us)
        if key is not None:
            row = self.prefixes.row(prefix_of(key), cost_us)
            row.add(kind, cost_us, received_bytes, sent_bytes, duration_us)
            self._unsampled_us -= cost_us
            if self._unsampled_us < 0:
                self._unsampled_us = self.sample.take(key, kind, cost_us, received_bytes, sent_bytes)

    def count_refusal(self, client: bytes, key: bytes | None) -> None:
        self.count(client, key, REFUSAL, REQUEST_US)

    def count_events(
        self, client: bytes, prefix: bytes, key: bytes, events: int, cost_us: int, sent_bytes: int
    ) -> None:
        _add_events(self.clients.row(client), events, cost_us, sent_bytes)
        _add_events(self.prefixes.row(prefix), events, cost_us, sent_bytes)
        self._unsampled_us -= cost_us
        if self._unsampled_us < 0:
            self._unsampled_us = self.sample.take(key, EXTRA_WORK, cost_us, 0, sent_bytes)

    def count_watches(self, client: bytes, prefix: bytes, change: int) -> None:
        self.clients.add_watches(client, change)
        self.prefixes.add_watches(prefix, change)

    def count_changes(self, changes: Sequence[Change]) -> None:
        if self.on_changes is not None:
            self.on_changes(changes)
        for change in changes:
            usage = self.growth.row(prefix_of(change.key))
            size_bytes = len(change.record)
            usage.written_bytes += size_bytes
            self.changes_us += KEY_US + size_bytes // WRITTEN_BYTES_PER_US
            if change.is_deletion:
                usage.deleted_keys += 1
            elif not change.previous:
                usage.created_keys += 1


def _add_events(usage: Usage, events: int, cost_us: int, sent_bytes: int) -> None:
    usage.events += events
    usage.cost_us += cost_us
    usage.sent_bytes += sent_bytes
