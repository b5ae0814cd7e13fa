"""Tracks how far each Kubernetes object has grown beyond a quota while it is being deleted.

Kubernetes updates an object before it deletes it, for example to set ``deletionTimestamp``.  If a full prefix
refused that update, it could never be emptied.  So the object may grow beyond the quota, and the excess is
its *overdraft*.

A member can't be sure that an update is part of a deletion: a client can forge the field, and an encrypted
object can't be inspected at all.  So overdrafts are capped.  The cap is per key, so that one object can't use
up the allowance that another needs for its deletion.
"""

from typing import Final

from kvnode.base.steps import ITEMS_PER_STEP, Steps
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import prefix_end

__all__ = ["MARK_BYTES", "MAX_OVERDRAFT_BYTES", "Overdrafts"]

#: The allowance of one key.  It must cover a pod's termination messages, which have up to 12 KiB.
MAX_OVERDRAFT_BYTES: Final = 32 * 1024
#: A key may add at most this multiple of its size, so that many tiny keys don't get 32 KiB each.
_MAX_MULTIPLE: Final = 16
#: Marking an object as deleted adds fewer bytes than this.  The last eighth of the allowance is reserved for
#: such small updates.
MARK_BYTES: Final = 128
#: The sums of this many prefixes are kept up to date.  A wildcard rule may match any number of prefixes.
_MAX_SUMS: Final = 1024


class Overdrafts:
    """The overdrafts, which are replicated state.  Each is stored under ``prefix`` plus the object's key."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self.bytes_by_key: dict[bytes, int] = {}
        self.key_bytes = 0
        self.unsaved: set[bytes] = set()
        #: The results of ``under``, and the lengths of their prefixes.  Neither is replicated.
        self._sums: dict[bytes, int] = {}
        self._sum_lengths: set[int] = set()

    def load(self, engine: ReadView) -> None:
        for key, value in engine.iterate(self._prefix, prefix_end(self._prefix)):
            self.bytes_by_key[key[len(self._prefix) :]] = int.from_bytes(value, "big")
        self.key_bytes = sum(map(len, self.bytes_by_key))

    def of(self, key: bytes) -> int:
        return self.bytes_by_key.get(key, 0)

    def under(self, prefix: bytes) -> int:
        """Return the sum of a prefix's overdrafts.  Only the first call reads them all."""
        if prefix not in self._sums:
            if len(self._sums) >= _MAX_SUMS:
                self._sums.clear()
            self._sums[prefix] = sum(
                size for key, size in self.bytes_by_key.items() if key.startswith(prefix)
            )
            self._sum_lengths.add(len(prefix))
        return self._sums[prefix]

    def allows(self, key: bytes, size_bytes: int, added_bytes: int) -> bool:
        """Whether a key that has ``size_bytes`` now may grow by this much."""
        allowed_bytes = min(MAX_OVERDRAFT_BYTES, _MAX_MULTIPLE * (size_bytes - self.of(key)))
        if added_bytes > MARK_BYTES:
            allowed_bytes -= allowed_bytes // 8
        return self.of(key) + added_bytes <= allowed_bytes

    def add(self, key: bytes, size_bytes: int) -> None:
        """Add to a key's overdraft.  A negative size pays it back."""
        for length in self._sum_lengths:
            if length <= len(key) and key[:length] in self._sums:
                self._sums[key[:length]] += max(size_bytes, -self.of(key))
        count = len(self.bytes_by_key)
        self.bytes_by_key[key] = self.of(key) + size_bytes
        if self.bytes_by_key[key] <= 0:
            del self.bytes_by_key[key]
        self.key_bytes += (len(self.bytes_by_key) - count) * len(key)
        self.unsaved.add(key)

    def clear(self) -> None:
        self.unsaved.update(self.bytes_by_key)
        self.bytes_by_key.clear()
        self._sums.clear()
        self.key_bytes = 0

    def save(self, batch: WriteBatch) -> Steps[None]:
        unsaved, self.unsaved = self.unsaved, set()
        for done, key in enumerate(sorted(unsaved), 1):
            if key in self.bytes_by_key:
                batch.put(self._prefix + key, self.of(key).to_bytes(4, "big"))
            else:
                batch.delete(self._prefix + key)
            if done % ITEMS_PER_STEP == 0:
                yield None
