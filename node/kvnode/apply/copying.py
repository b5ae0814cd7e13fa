"""Writes another cluster's records and changes into the state, at their original revisions.

That cluster is the *source*.  A *fill* loads its snapshot, and a stream of changes follows.  A *refill*
catches up from a newer snapshot, if the source has compacted changes that this cluster still lacks.

Each method validates a whole revision before it writes any of it, so a refusal never leaves a partial
revision.
"""

import struct
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from kvnode.apply.changes import UNKNOWN_TTL_S, Change, Kind, decode_changes, decode_leases, decode_records
from kvnode.apply.commands import parse
from kvnode.apply.errors import ApplyError, MalformedCommandError
from kvnode.apply.levels import HISTORY_LEVEL, ClusterLevel
from kvnode.apply.quotas.commands import QuotaCommands
from kvnode.apply.writes import KeyWriter
from kvnode.auth.records import Role, User
from kvnode.auth.store import ENABLED_KEY, REVISION_KEY, AuthStore
from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.lease.lessor import MAX_TTL_S, Lessor
from kvnode.mvcc.revision import MAIN_SHIFT, MAX_COPIED_REVISION, MAX_SUB, pack
from kvnode.mvcc.store import Store
from kvnode.pb.kv_pb2 import Event, KeyValue
from kvnode.pb.rpc_pb2 import WatchResponse
from kvnode.status import StatusCode
from kvnode.storage.engine import WriteBatch
from kvnode.storage.keyspace import ROLE_PREFIX, USER_PREFIX, split_revision_key

__all__ = ["Copying", "DivergedError"]

#: The limit for a copied key version or auth revision.  It leaves room for later increments in a signed
#: 64-bit number.
_MAX_NUMBER: Final = 1 << 62
#: A refill has to make up the deletions that the source has compacted away.  Their sub-revisions start at
#: this number, so that they can't collide with the source's real changes in the same revision.
_SYNTHETIC_SUB: Final = (MAX_SUB + 1) // 2
_KEPT_REVISION: Final = struct.Struct(">QQ")


class DivergedError(ApplyError):
    """The source's changes don't continue this cluster's history."""

    code = StatusCode.DATA_LOSS
    prefix = "the source's history differs from this cluster's: "


class _Record(NamedTuple):
    main: int
    sub: int
    is_deletion: bool
    pair: KeyValue


class Copying:
    """Changes keys, leases, users and quotas as the source did.  All methods may raise ``ApplyError``."""

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        quotas: QuotaCommands,
        features: ClusterLevel,
        replace_users: Callable[[AuthStore], None],
    ) -> None:
        self._store = store
        self._lessor = lessor
        self._replace_users = replace_users
        self._quotas = quotas
        self._features = features
        self._writer = KeyWriter(store, lessor, quotas.ledger)
        self._work_count = 0

    def _pause_if_due(self) -> Sequence[None]:
        """Count one key or lease of work.  ``yield from`` the result, to let the event loop run at times."""
        self._work_count += 1
        return () if self._work_count % RECORDS_PER_STEP else (None,)

    def _decode_changes(self, data: bytes) -> list[Change]:
        with _refuse_if_malformed("changes"):
            changes = list(decode_changes([data]))
        # Below this feature level, QUOTAS is an unknown kind, and a log must replay as it was first applied.
        if self._features.level < HISTORY_LEVEL and any(change.kind is Kind.QUOTAS for change in changes):
            raise MalformedCommandError(f"quotas below feature level {HISTORY_LEVEL}")
        return changes

    # A snapshot.

    def forget_usage(self, batch: WriteBatch) -> Steps[None]:
        """Drop the quotas' usage, to recount it after the fill: copied records bypass the accounting."""
        ledger = self._quotas.ledger
        return ledger.forget(ledger.table.in_order(), batch)

    def users(self, data: bytes) -> None:
        """Copy the users at the start of a fill, so that the copied keys are never unprotected."""
        changes = self._decode_changes(data)
        if [change.kind for change in changes] != [Kind.USERS]:
            raise MalformedCommandError("changes other than to users during the initial sync")
        self._replace_users(_decode_users(changes[0].data))

    def fill(self, data: bytes) -> Steps[None]:
        """Add records.  Revisions may be missing between them, because the source has compacted them."""
        records = yield from self._checked_records(data)
        yield from self._write_records(records)
        self._store.commit()

    def refill(self, data: bytes, kept: bytes, *, must_have_kept: bool) -> Steps[None]:
        """Add the records of the next revision, and delete the older keys that a new snapshot lacks.

        If a key exists here but not in the snapshot, the source has deleted it and compacted the tombstone.
        The revision of that deletion is unknown, so the key is deleted at the next revision.  That revision
        is compacted here too by the end of the refill.

        ``kept`` identifies the keys that survive.  It lists the (main, sub) revisions of the snapshot's
        records that precede the next revision.  With ``must_have_kept``, each must be the current version of
        a key here, or else the two clusters have diverged.
        """
        store = self._store
        main = self._store.writer_revision + 1
        records = yield from self._checked_records(data)
        if any(record.main != main for record in records) or len(kept) % _KEPT_REVISION.size:
            raise MalformedCommandError("a resync with revisions other than the next")
        mains, subs = array("Q"), array("Q")
        for kept_main, kept_sub in _KEPT_REVISION.iter_unpack(kept):
            mains.append(kept_main)
            subs.append(kept_sub)
            yield from self._pause_if_due()
        deleted_keys: list[bytes] = []
        start: bytes | None = b""
        while start is not None:
            versions, last = store.index.slice(start, None, RECORDS_PER_STEP)
            for key, packed in versions:
                at = bisect_left(range(len(mains)), packed, key=lambda at: pack(mains[at], subs[at]))
                if at == len(mains) or pack(mains[at], subs[at]) != packed:
                    deleted_keys.append(key)
            start = None if last is None else last + b"\0"
            yield None
        if must_have_kept and len(store) - len(deleted_keys) != len(mains):
            raise DivergedError("its snapshot has old versions of keys that were changed or deleted since")
        if len(deleted_keys) >= _SYNTHETIC_SUB:
            raise MalformedCommandError(f"a resync that deletes {len(deleted_keys)} keys")
        yield from self._write_records(records)
        store.move_to(main, _SYNTHETIC_SUB)
        for key in deleted_keys:
            if 0 < store.index.latest(key) >> MAIN_SHIFT < main:
                store.delete(key)
            yield from self._pause_if_due()
        store.commit()

    def end_fill(self, revision: int, data: bytes, batch: WriteBatch) -> Steps[None]:
        """Advance to the snapshot's revision, and copy its leases, users and compact revision."""
        store = self._store
        changes = self._decode_changes(data)
        if not store.writer_revision <= revision <= MAX_COPIED_REVISION:
            raise DivergedError(f"its snapshot has revision {revision}, not {store.writer_revision} or more")
        if revision > store.writer_revision:
            store.move_to(revision, 1)
            store.commit()
        for lease_id in self._lessor.ids():
            self._lessor.detach_all(lease_id)
            yield from self._pause_if_due()
        try:
            for change in changes:
                yield from self._apply_change(change, batch)
        except ApplyError as error:
            refusal: ApplyError | None = error
        else:
            refusal = None
        # Attach the keys to their leases again, even after a refusal.
        for key, lease_id in list(store.leases.items()):
            self._ensure_lease(lease_id, batch)
            self._lessor.attach(key, lease_id)
            yield from self._pause_if_due()
        if refusal is not None:
            raise refusal

    def _checked_records(self, data: bytes) -> Steps[list[_Record]]:
        records: list[_Record] = []
        last = (self._store.writer_revision, MAX_SUB)
        with _refuse_if_malformed("records"):
            encoded = [(split_revision_key(key), value) for key, value in decode_records(data).items()]
        for (main, sub, is_deletion), value in encoded:
            pair = parse(KeyValue, value)
            if (main, sub) <= last or main > MAX_COPIED_REVISION or sub >= _SYNTHETIC_SUB:
                raise MalformedCommandError(f"a record of revision {main} after revision {last[0]}")
            is_put = 0 < pair.create_revision <= pair.mod_revision == main and 0 < pair.version < _MAX_NUMBER
            if not pair.key or not (is_deletion or is_put):
                raise MalformedCommandError(f"the record of revision {main} contradicts itself")
            last = (main, sub)
            records.append(_Record(main, sub, is_deletion, pair))
            yield from self._pause_if_due()
        return records

    def _write_records(self, records: Sequence[_Record]) -> Steps[None]:
        """Write records, and leave the last revision open."""
        store, open_main = self._store, 0
        for main, sub, is_deletion, pair in records:
            if main != open_main:
                store.commit()
                open_main = main
            store.move_to(main, sub)
            store.adopt(pair, is_deletion=is_deletion)
            yield from self._pause_if_due()

    # The stream of changes.

    def changes(self, data: bytes, batch: WriteBatch) -> Steps[None]:
        for change in self._decode_changes(data):
            yield from self._apply_change(change, batch)

    def _apply_change(self, change: Change, batch: WriteBatch) -> Steps[None]:
        store = self._store
        match change.kind:
            case Kind.EVENTS:
                yield from self._apply_events(change, batch)
            case Kind.LEASES | Kind.ALL_LEASES:
                yield from self._apply_leases(change, batch)
            case Kind.USERS:
                self._replace_users(_decode_users(change.data))
            case Kind.QUOTAS:
                yield from self._quotas.replace(change.data, batch)
            case Kind.COMPACTION:
                compact_revision = int.from_bytes(change.data, "big", signed=True)
                if store.writer_compact_revision < compact_revision <= store.writer_revision:
                    store.compact(compact_revision)

    def _apply_events(self, change: Change, batch: WriteBatch) -> Steps[None]:
        store = self._store
        main = self._store.writer_revision + 1
        events = parse(WatchResponse, change.data).events
        if change.revision != main or not 0 < len(events) <= MAX_SUB:
            raise MalformedCommandError(f"{len(events)} events of revision {change.revision}, not of {main}")
        # The creation revision and the version of the keys that this revision has changed so far.
        changed: dict[bytes, tuple[int, int]] = {}
        for event in events:
            pair = event.kv
            key = pair.key
            created, version = changed.get(key) or store.index.meta(key)[1:]
            if event.type == Event.DELETE:
                is_consistent = version > 0
                changed[key] = (0, 0)
            else:
                changed[key] = (created or main, version + 1)
                is_consistent = bool(key) and changed[key] == (pair.create_revision, pair.version)
            if not is_consistent:
                raise DivergedError(f"its revision {main} changes a version of a key that isn't here")
            yield from self._pause_if_due()
        for event in events:
            pair = event.kv
            if event.type == Event.DELETE:
                yield from self._writer.delete([pair.key])
                store.operations.deletes += 1
            else:
                if pair.lease:
                    self._ensure_lease(pair.lease, batch)
                self._writer.set(pair.key, pair.value, pair.lease)
            yield from self._pause_if_due()
        store.commit()

    def _apply_leases(self, change: Change, batch: WriteBatch) -> Steps[None]:
        lessor = self._lessor
        with _refuse_if_malformed("leases"):
            ttls_s = decode_leases(change.data)
        if 0 in ttls_s or not all(0 <= ttl_s <= MAX_TTL_S for ttl_s in ttls_s.values()):
            raise MalformedCommandError("a lease with an impossible ID or TTL")
        if change.kind is Kind.ALL_LEASES:
            ttls_s = dict.fromkeys(lessor.ids(), 0) | ttls_s
        for lease_id, ttl_s in ttls_s.items():
            lease = lessor.get(lease_id)
            if lease is None:
                if ttl_s:
                    lessor.grant(lease_id, ttl_s, batch)
            elif not ttl_s:
                if not lease.keys:  # keys without their lease would never expire
                    lessor.revoke(lease_id, batch)
            elif ttl_s != lease.ttl_s:
                lease.ttl_s = ttl_s
                lessor.checkpoint(lease_id, 0, batch)
            yield from self._pause_if_due()

    def _ensure_lease(self, lease_id: int, batch: WriteBatch) -> None:
        if lease_id not in self._lessor:
            self._lessor.grant(lease_id, UNKNOWN_TTL_S, batch)


@contextmanager
def _refuse_if_malformed(what: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, struct.error, DecodeError) as error:
        raise MalformedCommandError(f"{what} that can't be read") from error


def _decode_users(data: bytes) -> AuthStore:
    with _refuse_if_malformed("users"):
        records = decode_records(data)
        users = [User.decode(value) for key, value in records.items() if key.startswith(USER_PREFIX)]
        roles = [Role.decode(value) for key, value in records.items() if key.startswith(ROLE_PREFIX)]
    revision = int.from_bytes(records.get(REVISION_KEY, b"\1"), "big")
    if revision >= _MAX_NUMBER:
        raise MalformedCommandError("users with an impossible revision")
    return AuthStore(users, roles, revision=revision, is_enabled=ENABLED_KEY in records)
