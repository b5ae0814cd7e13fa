"""The cluster's leases, their attached keys and, on the leader, their expiry.

One part is replicated: grant, revoke, attach, detach and checkpoint run only when entries are applied, so it
is the same on every member.

The other part is the clock, which only the leader has.  It starts at ``promote`` and is discarded at
``demote``.  All it does is make the leader propose two kinds of entries: revocations of expired leases, and
checkpoints.  A checkpoint stores a lease's remaining time, so that the next leader does not start the whole
TTL again.  So a lease lives for at least its TTL after its last renewal, and may live longer when the leader
changes.
"""

import math
import struct
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from kvnode.base.dictionaries import shrink_if_sparse
from kvnode.base.steps import ITEMS_PER_STEP, Steps, finish, sort_in_steps
from kvnode.lease.deadlines import Deadlines
from kvnode.lease.errors import (
    LeaseExistsError,
    LeaseNotFoundError,
    LeaseTtlTooLargeError,
    NotPrimaryError,
)
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import LEASE_PREFIX, id_of_key, lease_key, prefix_end

__all__ = ["CHECKPOINT_INTERVAL_S", "MAX_TTL_S", "Lease", "LeaseLife", "Lessor"]

#: In seconds.  etcd has the same limit, so that clock arithmetic in its clients can't overflow.
MAX_TTL_S: Final = 9_000_000_000

#: An expired lease is reported again after this time, because the proposal to revoke it may have been lost.
REVOKE_RETRY_S: Final = 3.0

#: After a change of leader, at most this many leases expire per second.  Others expire later, so that leases
#: granted over hours don't all expire at the same moment.
EXPIRIES_PER_S: Final = 1000

#: A lease's remaining time is written to the Raft log after this time without a renewal, as in etcd.
CHECKPOINT_INTERVAL_S: Final = 300.0

#: A lease has up to this many keys in a tuple, because even an empty set takes 216 bytes.
_MAX_TUPLE_KEYS: Final = 8
#: A set never shrinks by itself, so it is rebuilt once it takes this many bytes per key.
_SPARSE_SET_BYTES: Final = 200
#: ``first_key`` and ``last_key`` are cut to this size once their key is detached, to free its memory.
_BOUND_BYTES: Final = 256
#: The extra memory that a lease needs once this member leads.
_CLOCK_BYTES: Final = 160

_VALUE: Final = struct.Struct(">qq")
_UINT64_MASK: Final = 2**64 - 1


class LeaseLife(NamedTuple):
    """The result of TimeToLive."""

    granted_ttl_s: int
    #: Truncated to whole seconds.
    remaining_s: int
    #: Unordered.
    keys: tuple[bytes, ...]


class Lease:
    """One lease.  ``expiry_s`` is a time of the leader's clock; None until that has started."""

    __slots__ = ("expiry_s", "first_key", "id", "keys", "last_key", "passed_check", "remaining_s", "ttl_s")

    def __init__(self, lease_id: int, ttl_s: int, remaining_s: int = 0) -> None:
        self.id = lease_id
        self.ttl_s = ttl_s
        #: The remaining time in the last checkpoint, or 0 if there was none since the last renewal.
        self.remaining_s = remaining_s
        self.expiry_s: float | None = None
        self.keys: set[bytes] | tuple[bytes, ...] = ()
        #: Inclusive bounds of the attached keys.  The bounds themselves may no longer be attached.
        self.first_key = self.last_key = b""
        #: Caches a permission check that all attached keys have passed; see ``apply.permissions``.
        self.passed_check: Callable[[bytes], bool] | None = None


class Lessor:
    """All leases of the cluster."""

    def __init__(self, leases: Iterable[Lease] = ()) -> None:
        self._leases = {lease.id: lease for lease in leases}
        #: The size of all attached keys.
        self.key_bytes = 0
        #: Whether this member runs the lease clocks.
        self.is_primary = False
        #: Leases granted since the last call with a ``now_s`` argument.  Their TTL starts at the next such
        #: call.
        self._new_leases: list[Lease] = []
        #: The time at that call.
        self._now_s = 0.0
        #: The steps that start the older leases' clocks after ``promote``, and when those clocks begin.
        self._starting: Steps[None] | None = None
        self._start_s = 0.0
        #: When to check each lease for expiry.  Renewals don't update this queue, so ``expired`` requeues
        #: renewed leases.  It also requeues expired leases, to retry their revocation.
        self._expiries: Deadlines[Lease] = Deadlines()
        #: When each lease may need a checkpoint.  Only for TTLs above ``CHECKPOINT_INTERVAL_S``.
        self._checkpoints: Deadlines[Lease] = Deadlines()
        #: How many checkpoints of each lease were proposed and not applied yet.
        self._checkpointing: dict[int, int] = {}
        #: Callbacks that get the database key of every lease record that is written or deleted.
        self.on_change: list[Callable[[bytes], None]] = []

    @classmethod
    def open(
        cls,
        engine: ReadView,
        attachments: Mapping[bytes, int],
        check_memory: Callable[[int], None] = lambda _: None,
    ) -> "Lessor":
        """Read the leases from the state database.  ``attachments`` has the lease of each key."""
        lessor = cls()
        for key, value in engine.iterate(LEASE_PREFIX, prefix_end(LEASE_PREFIX)):
            lease_id = id_of_key(key)
            if lease_id >> 63:  # IDs are signed, but stored unsigned
                lease_id -= 1 << 64
            lessor._leases[lease_id] = Lease(lease_id, *_VALUE.unpack(value))
            if len(lessor) % ITEMS_PER_STEP == 0:
                check_memory(len(lessor) * _CLOCK_BYTES)
        for count, key in enumerate(attachments, 1):
            lessor.attach(key, attachments[key])
            if count % ITEMS_PER_STEP == 0:
                check_memory(len(lessor) * _CLOCK_BYTES)
        return lessor

    def unload(self) -> None:
        self.demote()
        self._leases = {}
        self.key_bytes = 0

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def get(self, lease_id: int) -> Lease | None:
        return self._leases.get(lease_id)

    def ids(self) -> list[int]:
        """The IDs of all leases, in any order."""
        return list(self._leases)

    def leases(self) -> list[int]:
        """The IDs of all leases: on the leader the next to expire first, on other members sorted."""
        return finish(self.leases_in_steps())

    def leases_in_steps(self) -> Steps[list[int]]:
        """Like ``leases``, in steps: sorting 100,000 takes 0.2 s.  Leases may change between the steps."""
        now_s = self._now_s if self.is_primary else math.inf
        leases = list(self._leases.values())
        ordered = yield from sort_in_steps(leases, partial(_expiry_and_id, now_s))
        return [lease.id for lease in ordered]

    # The replicated part.

    def check_grant(self, lease_id: int, ttl_s: int) -> None:
        """Raise if a lease can't be granted.

        Raises:
            LeaseNotFoundError: the ID is 0, which is not allowed.
            LeaseTtlTooLargeError: the TTL is above ``MAX_TTL_S``.
            LeaseExistsError: another lease has the ID.
        """
        if lease_id == 0:
            raise LeaseNotFoundError
        if ttl_s > MAX_TTL_S:
            raise LeaseTtlTooLargeError
        if lease_id in self._leases:
            raise LeaseExistsError

    def grant(self, lease_id: int, ttl_s: int, batch: WriteBatch) -> Lease:
        """Create a lease, in memory and in ``batch``; raises as ``check_grant``."""
        self.check_grant(lease_id, ttl_s)
        lease = Lease(lease_id, ttl_s)
        self._leases[lease_id] = lease
        self._write(lease, batch)
        if self.is_primary:
            self._new_leases.append(lease)
        return lease

    def revoke(self, lease_id: int, batch: WriteBatch) -> Collection[bytes]:
        """Remove a lease, in memory and in ``batch``.  Return its keys, which the caller must delete.

        Raises:
            LeaseNotFoundError: there is no such lease.
        """
        lease = self._leases.pop(lease_id, None)
        if lease is None:
            raise LeaseNotFoundError
        batch.delete(self._notify_change(lease_id))
        keys = self._take_keys(lease)
        lease.expiry_s = None
        # Purge revoked leases from the queues once they exceed about an eighth of the live ones.  Otherwise
        # they would stay in memory for as long as their TTL.
        if max(len(self._expiries), len(self._checkpoints)) > len(self._leases) * 9 // 8 + ITEMS_PER_STEP:
            self._expiries.keep_only(_has_clock)
            self._checkpoints.keep_only(_has_clock)
        self._leases = shrink_if_sparse(self._leases)
        return keys

    def attach(self, key: bytes, lease_id: int) -> None:
        lease = self._leases.get(lease_id)
        if lease is None or key in lease.keys:
            return
        keys = lease.keys
        if not keys or key < lease.first_key:
            lease.first_key = key
        if not keys or key > lease.last_key:
            lease.last_key = key
        if isinstance(keys, set):
            keys.add(key)
        else:
            lease.keys = (*keys, key) if len(keys) < _MAX_TUPLE_KEYS else {*keys, key}
        self.key_bytes += len(key)
        if lease.passed_check is not None and not lease.passed_check(key):
            lease.passed_check = None

    def detach(self, key: bytes, lease_id: int) -> None:
        lease = self._leases.get(lease_id)
        if lease is None or key not in lease.keys:
            return
        keys = lease.keys
        if isinstance(keys, set) and len(keys) > _MAX_TUPLE_KEYS:
            keys.remove(key)
            if sys.getsizeof(keys) > _SPARSE_SET_BYTES * len(keys):
                lease.keys = set(keys)
            if len(key) > _BOUND_BYTES and key in (lease.first_key, lease.last_key):
                lease.first_key = lease.first_key[:_BOUND_BYTES]
                lease.last_key = prefix_end(lease.last_key[:_BOUND_BYTES]) or max(keys)
        else:
            lease.keys = tuple([other for other in keys if other != key])
            lease.first_key = min(lease.keys, default=b"")
            lease.last_key = max(lease.keys, default=b"")
        self.key_bytes -= len(key)

    def detach_all(self, lease_id: int) -> None:
        self._take_keys(self._leases[lease_id])

    def _take_keys(self, lease: Lease) -> Collection[bytes]:
        keys, lease.keys = lease.keys, ()
        lease.first_key = lease.last_key = b""
        self.key_bytes -= sum(map(len, keys))
        return keys

    def checkpoint(self, lease_id: int, remaining_s: int, batch: WriteBatch) -> None:
        """Store a lease's remaining time (0 after a renewal) for the next leader.  Ignores unknown leases."""
        lease = self._leases.get(lease_id)
        if lease is None:
            return
        lease.remaining_s = max(0, min(remaining_s, lease.ttl_s))
        self._write(lease, batch)

    # The leader's clock.

    def promote(self, now_s: float, extend_s: float) -> None:
        """Start the clocks of all leases, with the remaining time of the last checkpoint or the full TTL.

        With many leases, ``continue_promotion`` does most of the work.

        Args:
            now_s: the time of a monotonic clock, the same one in every call.
            extend_s: added to each lease, because clients could not renew during the election.  It must be at
                least an election timeout.
        """
        self.is_primary = True
        self._now_s = now_s
        self._new_leases.clear()
        self._expiries, self._checkpoints = Deadlines(), Deadlines()
        self._checkpointing = {}
        self._start_s = now_s + extend_s
        self._starting = self._start_old_clocks(list(self._leases.values()), now_s)
        self.continue_promotion()

    def continue_promotion(self) -> bool:
        """Start some more clocks, and return whether any are left.  Until then, those leases don't expire.

        Starting a million at once would take so long that the other members would elect a new leader.
        """
        if self._starting is not None and next(self._starting, False) is False:
            self._starting = None
        return self._starting is not None

    def _start_old_clocks(self, leases: list[Lease], now_s: float) -> Steps[None]:
        ordered: list[Lease] = yield from sort_in_steps(leases, _remaining_and_id)
        expiries: list[float] = []
        for position, lease in enumerate(ordered):
            expiry_s = self._start_s + (lease.remaining_s or lease.ttl_s)
            if position >= EXPIRIES_PER_S:
                expiry_s = max(expiry_s, expiries[position - EXPIRIES_PER_S] + 1.0)
            expiries.append(expiry_s)
            if lease.expiry_s is None and self._leases.get(lease.id) is lease:
                lease.expiry_s = expiry_s
                self._schedule(lease, now_s)
            if (position + 1) % ITEMS_PER_STEP == 0:
                yield None

    def _running(self, lease_id: int, now_s: float) -> Lease | None:
        """Return the lease.  If its clock hasn't had its turn since ``promote``, start it now."""
        self._check_primary(now_s)
        lease = self._leases.get(lease_id)
        if lease is not None and lease.expiry_s is None:
            lease.expiry_s = max(self._start_s, now_s) + (lease.remaining_s or lease.ttl_s)
            self._schedule(lease, now_s)
        return lease

    def demote(self) -> None:
        """Stop all clocks, because this member no longer leads."""
        self.is_primary = False
        self._starting = None
        self._new_leases.clear()
        self._expiries, self._checkpoints = Deadlines(), Deadlines()
        self._checkpointing.clear()
        for lease in self._leases.values():
            lease.expiry_s = None

    def expired(self, now_s: float, limit: int, *, limit_keys: int | None = None) -> list[int]:
        """Return at most ``limit`` expired leases, for the caller to revoke through the log.

        A lease that isn't revoked within ``REVOKE_RETRY_S`` is returned again.  Empty unless primary.

        Args:
            now_s: as in ``promote``.
            limit: the maximum number of leases.
            limit_keys: stop adding leases once the result has this many keys.
        """
        self._start_new_clocks(now_s)
        queue = self._expiries
        expired: list[int] = []
        keys = 0
        while len(queue) and queue.next_s <= now_s and len(expired) < limit:
            if limit_keys is not None and keys >= limit_keys:
                break
            lease = queue.pop()
            if lease.expiry_s is None:
                continue  # revoked
            if lease.expiry_s > now_s:
                queue.add(lease.expiry_s, lease)
            else:
                expired.append(lease.id)
                keys += len(lease.keys)
                queue.add(now_s + REVOKE_RETRY_S, lease)
        return expired

    def renew(self, lease_id: int, now_s: float) -> int:
        """Restart a lease's TTL and return it; 0 if the lease is gone or has expired.

        If ``has_checkpoint``, the caller must commit a checkpoint of 0 before it reports the TTL to the
        client.  Otherwise the next leader would start with the old remaining time.

        Raises:
            NotPrimaryError: ask the leader.
        """
        lease = self._running(lease_id, now_s)
        if lease is None or lease.expiry_s is None or lease.expiry_s <= now_s:
            return 0
        # Keep the extension that a lease got at a change of leader.
        lease.expiry_s = max(lease.expiry_s, now_s + lease.ttl_s)
        return lease.ttl_s

    def has_checkpoint(self, lease_id: int) -> bool:
        """Whether the log has, or will soon have, a checkpoint of the lease with its remaining time."""
        lease = self._leases.get(lease_id)
        return lease is not None and (lease.remaining_s > 0 or lease_id in self._checkpointing)

    def checkpoints_due(self, now_s: float, limit: int) -> list[tuple[int, int]]:
        """Return at most ``limit`` checkpoints to propose: (lease, remaining seconds, rounded up).

        They are for leases with a TTL above ``CHECKPOINT_INTERVAL_S`` that were not renewed for that long.
        Each is returned once per interval.  The caller must report those that it proposes to
        ``checkpoints_proposed``.
        """
        self._start_new_clocks(now_s)
        queue = self._checkpoints
        due: list[tuple[int, int]] = []
        while len(queue) and queue.next_s <= now_s and len(due) < limit:
            lease = queue.pop()
            if lease.expiry_s is None:
                continue
            since_renewal_s = lease.ttl_s - (lease.expiry_s - now_s)
            next_s = (
                CHECKPOINT_INTERVAL_S
                if since_renewal_s >= CHECKPOINT_INTERVAL_S
                else CHECKPOINT_INTERVAL_S - since_renewal_s
            )
            queue.add(now_s + next_s, lease)
            if since_renewal_s >= CHECKPOINT_INTERVAL_S and lease.expiry_s > now_s:
                due.append((lease.id, math.ceil(lease.expiry_s - now_s)))
        return due

    def checkpoints(self, now_s: float, lease_ids: Iterable[int] | None = None) -> list[tuple[int, int]]:
        """Like ``checkpoints_due``, for every lease (or each of ``lease_ids``) with less than its TTL left.

        A leader calls this before it transfers leadership.  Propose the checkpoints at once: if one reached
        the Raft log after a renewal, its stale remaining time would let the next leader expire the lease too
        early.
        """
        if not self.is_primary:
            return []
        self._start_new_clocks(now_s)
        leases = (
            self._leases.values()
            if lease_ids is None
            else [self._leases[lease_id] for lease_id in lease_ids if lease_id in self._leases]
        )
        unexpired = [
            (lease.id, math.ceil(lease.expiry_s - now_s), lease.ttl_s)
            for lease in leases
            if lease.expiry_s is not None and lease.expiry_s > now_s
        ]
        return [(lease_id, remaining_s) for lease_id, remaining_s, ttl_s in unexpired if remaining_s < ttl_s]

    def checkpoints_proposed(self, lease_ids: Iterable[int]) -> None:
        """Record that a checkpoint of each lease was proposed."""
        for lease_id in lease_ids:
            self._checkpointing[lease_id] = self._checkpointing.get(lease_id, 0) + 1

    def checkpoints_applied(self, lease_ids: Iterable[int]) -> None:
        """Record that these checkpoints were applied.  Don't call this if their outcome is unknown."""
        for lease_id in lease_ids:
            count = self._checkpointing.pop(lease_id, 0)
            if count > 1:
                self._checkpointing[lease_id] = count - 1

    def time_to_live(self, lease_id: int, now_s: float, *, with_keys: bool = True) -> LeaseLife | None:
        """Return the TTL, remaining time and keys of a lease; None if it is gone.

        An expired lease has 0 s left until it is revoked, because the next leader would restart its clock.

        Raises:
            NotPrimaryError: ask the leader.
        """
        lease = self._running(lease_id, now_s)
        if lease is None or lease.expiry_s is None:
            return None
        return LeaseLife(
            lease.ttl_s, max(0, int(lease.expiry_s - now_s)), tuple(lease.keys) if with_keys else ()
        )

    def next_expiry_s(self) -> float | None:
        """Return the earliest time at which ``expired`` may return a lease; None if no clock runs."""
        return self._expiries.next_s if len(self._expiries) else None

    def _check_primary(self, now_s: float) -> None:
        if not self.is_primary:
            raise NotPrimaryError
        self._start_new_clocks(now_s)

    def _start_new_clocks(self, now_s: float) -> None:
        self._now_s = now_s
        for lease in self._new_leases:
            # By identity, because the ID of a revoked lease may have been granted again.
            if self._leases.get(lease.id) is lease:
                lease.expiry_s = now_s + lease.ttl_s
                self._schedule(lease, now_s)
        self._new_leases.clear()

    def _schedule(self, lease: Lease, now_s: float) -> None:
        if lease.expiry_s is not None:
            self._expiries.add(lease.expiry_s, lease)
            if lease.ttl_s > CHECKPOINT_INTERVAL_S:
                self._checkpoints.add(now_s + CHECKPOINT_INTERVAL_S, lease)

    def _write(self, lease: Lease, batch: WriteBatch) -> None:
        batch.put(self._notify_change(lease.id), _VALUE.pack(lease.ttl_s, lease.remaining_s))

    def _notify_change(self, lease_id: int) -> bytes:
        """Call the ``on_change`` callbacks, and return the lease's database key."""
        key = lease_key(lease_id & _UINT64_MASK)
        for listener in self.on_change:
            listener(key)
        return key


def _has_clock(lease: Lease) -> bool:
    return lease.expiry_s is not None


def _remaining_and_id(lease: Lease) -> tuple[int, int]:
    return lease.remaining_s or lease.ttl_s, lease.id


def _expiry_and_id(now_s: float, lease: Lease) -> tuple[float, int]:
    return now_s + lease.ttl_s if lease.expiry_s is None else lease.expiry_s, lease.id
