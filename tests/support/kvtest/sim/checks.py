"""Checks of what clients and members of a simulated cluster see, made at every step.

``RaftChecker`` checks the protocol. This module checks its purpose: all members have one history of changes.
It contains every acknowledged write, and none twice. No read misses a write that was acknowledged before.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter

from kvnode.apply.applier import Applier
from kvnode.apply.membership import decode_member_change
from kvnode.lease.lessor import Lessor
from kvnode.mvcc.events import RevisionChanges
from kvnode.mvcc.hashing import RevisionHash
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.raft.types import Entry, EntryKind, decode_conf_change
from kvnode.read.range_read import execute_range
from kvtest.raft.invariants import InvariantBrokenError

__all__ = ["History", "digest"]

#: The part of a state on which all members must agree.
Digest = tuple[object, ...]
#: One change: the key, and its value or None for a deletion.
_Change = tuple[bytes, bytes | None]


def digest(applier: Applier) -> Digest:
    """Return the part of a state that depends only on its applied index."""
    lessor: Lessor = applier.lessor
    auth = applier.auth
    leases = sorted(lessor.leases())
    is_filling = applier.following.is_filling  # keys get their leases at its end
    return (
        applier.store.current_revision,
        applier.store.compact_revision,
        RevisionHash(applier.store).finish(),
        tuple(
            (i, lease.ttl_s, lease.remaining_s, () if is_filling else tuple(sorted(lease.keys)))
            for i in leases
            if (lease := lessor.get(i))
        ),
        tuple(applier.membership.sorted()),
        frozenset(applier.membership.removed),
        applier.conf_state,
        (applier.cluster_version.version, applier.cluster_version.downgrade_target),
        applier.quotas.stored_rules.SerializeToString(),
        (auth.is_enabled, auth.revision),
        tuple(map(auth.user, auth.user_names())),
        tuple(map(auth.role, auth.role_names())),
    )


@dataclass
class History:
    """The history that all members share, collected while they apply entries."""

    #: Each entry by index, as the first member applied it.
    entries: dict[int, Entry] = field(default_factory=dict)
    #: The state after each index.
    digests: dict[int, Digest] = field(default_factory=dict)
    #: The changes at each revision.
    changes: dict[int, tuple[_Change, ...]] = field(default_factory=dict)
    #: The values of each key with their revisions. None is a deletion.
    versions: dict[bytes, list[tuple[int, bytes | None]]] = field(default_factory=dict)
    #: The revision of each value that begins with ``v``. Only one client writes such a value, and only once.
    revisions: dict[bytes, int] = field(default_factory=dict)
    #: The highest revision that any client knows.
    acknowledged: int = 1
    #: Acknowledged values and their revisions.
    acknowledged_values: dict[bytes, int] = field(default_factory=dict)
    #: Values whose clients were told that they were certainly not written.
    refused_values: set[bytes] = field(default_factory=set)
    #: Request IDs of membership changes that were reported as certainly lost.
    refused_changes: set[int] = field(default_factory=set)

    def applied(self, member: int, entries: Sequence[Entry], first: int) -> None:
        """Check the entries from index ``first`` on, which a member has applied."""
        for index, entry in enumerate((e for e in entries if e.index >= first), first):
            if entry.index != index or self.entries.setdefault(index, entry) != entry:
                raise InvariantBrokenError(
                    f"state machine safety: member {member} applies {entry} at {index}"
                )
            if entry.kind is EntryKind.CONF_CHANGE:
                request_id = decode_member_change(decode_conf_change(entry.data)).request_id
                if request_id in self.refused_changes:
                    raise InvariantBrokenError(f"the membership change at {index} was reported as lost")

    def changed(self, member: int, revisions: Iterable[RevisionChanges]) -> None:
        """Check the revisions that a member has written, and record the new ones."""
        for revision, changes in revisions:
            seen = []
            for change in changes:
                pair = KeyValue.FromString(change.record)
                seen.append((change.key, None if change.is_deletion else pair.value))
            known = self.changes.get(revision)
            if known is None:
                self._new_revision(revision, tuple(seen))
            elif known != tuple(seen):
                raise InvariantBrokenError(
                    f"state machine safety: revision {revision} is {seen} on {member}, elsewhere {known}"
                )

    def _new_revision(self, revision: int, changes: tuple[_Change, ...]) -> None:
        if revision != len(self.changes) + 2:
            raise InvariantBrokenError(f"revision {revision} follows {len(self.changes) + 1}")
        self.changes[revision] = changes
        for key, value in changes:
            self.versions.setdefault(key, []).append((revision, value))
            if value is None or not value.startswith(b"v"):
                continue
            if value in self.refused_values:
                raise InvariantBrokenError(f"{value!r} was refused but written at {revision}")
            former = self.revisions.setdefault(value, revision)
            if former != revision:
                raise InvariantBrokenError(f"applied twice: {value!r} on {key!r} at {former} and {revision}")

    def state(self, member: int, applier: Applier) -> None:
        """Compare a member's whole state with the other members' states at the same index."""
        if applier.store.current_revision > len(self.changes) + 1:
            # A member had written these revisions, and crashed or sent its state before it reported them.
            found = applier.store.changes_since(len(self.changes) + 2)
            changes = (change for change in found if not callable(change))  # without the prefetches
            self.changed(member, ((main, list(each)) for main, each in groupby(changes, attrgetter("main"))))
        mine = digest(applier)
        known = self.digests.setdefault(applier.applied_index, mine)
        if known != mine:
            raise InvariantBrokenError(
                f"state machine safety: at {applier.applied_index} member {member} is {mine}, others {known}"
            )

    def written(self, value: bytes, revision: int, needed: int) -> None:
        """Check an acknowledged write. ``needed`` is the newest revision known when it was requested."""
        if revision <= needed:
            raise InvariantBrokenError(f"{value!r} was written at {revision}, but requested after {needed}")
        if self.revisions.get(value) != revision:
            raise InvariantBrokenError(
                f"{value!r} acknowledged at {revision}, but written at {self.revisions.get(value)}"
            )
        self.acknowledged_values[value] = revision
        self.acknowledged = max(self.acknowledged, revision)

    def saw(self, revision: int) -> None:
        """Record that a client knows ``revision``. No later linearizable read may be older."""
        self.acknowledged = max(self.acknowledged, revision)

    def read(self, member: int, needed: int, applier: Applier, keys: Sequence[bytes]) -> None:
        """Check a linearizable read. ``needed`` is the newest revision known when the read was requested."""
        revision = applier.store.current_revision
        if revision < needed:
            raise InvariantBrokenError(
                f"stale read on {member}: revision {revision}, but {needed} was known when it was requested"
            )
        self.content(member, applier, keys)
        self.saw(revision)

    def content(self, member: int, applier: Applier, keys: Sequence[bytes]) -> None:
        """Check that ``keys`` have the values that the history gives for the state's revision."""
        revision = applier.store.current_revision
        for key in keys:
            response = execute_range(applier.store, RangeRequest(key=key))
            found = response.kvs[0].value if response.kvs else None
            expected = self.value_at(key, revision)
            if found != expected:
                raise InvariantBrokenError(
                    f"{key!r} is {found!r} on {member} at revision {revision}, but should be {expected!r}"
                )

    def value_at(self, key: bytes, revision: int) -> bytes | None:
        """Return a key's value at a revision, or None."""
        versions = self.versions.get(key, [])
        place = bisect_right(versions, revision, key=lambda version: version[0])
        return versions[place - 1][1] if place else None

    def nothing_lost(self, applier: Applier) -> None:
        """Check that every acknowledged write is in the history, and that this state includes all of them."""
        for value, revision in self.acknowledged_values.items():
            if value not in [written for _, written in self.changes.get(revision, ())]:
                raise InvariantBrokenError(f"lost: {value!r} was acknowledged at {revision}")
        if applier.store.current_revision < self.acknowledged:
            raise InvariantBrokenError(
                f"ended at {applier.store.current_revision}, but {self.acknowledged} was acknowledged"
            )
