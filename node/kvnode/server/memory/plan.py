"""Divides a memory limit.  Every size that follows from the limit is in this module.

To give memory to something new, add a field to ``Plan``.  The data gets what the other shares leave.
``make bench NAME=memory`` shows how well the shares match a real process.
"""

from typing import Final, NamedTuple

__all__ = [
    "Ceilings",
    "Plan",
    "ceilings_for",
    "largest_process",
    "limit_for_data",
    "plan_for",
    "records_bytes",
]

_MIB: Final = 2**20
#: Most sizes are multiples of the limit divided by this.
_LIMIT_DIVISOR: Final = 64
#: The smallest limit that we advise.
_SMALL_LIMIT_BYTES: Final = 128 * _MIB
#: What the operator requests for a member by default.
_ASSUMED_LIMIT_BYTES: Final = 256 * _MIB
#: One page of a page table maps this many pages.
_PAGES_PER_TABLE: Final = 512
#: The interpreter with our code takes 34 MiB.  The rest is for the index's recent changes and the log's
#: positions.
_PROGRAM_BYTES: Final = 42 * _MIB
#: LevelDB's two memtables, and the newest entries of the Raft log.
_BUFFERS: Final = 3
#: Members warn at this share of the capacity.  The alert ``KVClusterMemoryNearlyFull`` has the same number.
_WARNING_SHARE: Final = 0.75


class Plan(NamedTuple):
    """Bytes for each purpose.  They add up to the limit."""

    program: int
    #: Page tables, and the files that are being written.
    kernel: int
    #: See ``_BUFFERS``.  LevelDB reads the sizes of its buffers and its cache only when it opens.
    buffers: int
    #: LevelDB's block cache.  LevelDB reads uncompressed blocks straight from its memory-mapped tables,
    #: without caching them.  We don't use compression, so this cache can be small.
    block_cache: int
    #: It counts as unused when the current records get their share, so a full store still has some.
    records: int
    #: Reserved for clients, who may also borrow what the data doesn't need.
    clients: int
    #: When ``data`` is full, clients that write little can still add data from this reserve.  Until then, the
    #: record cache uses the memory.
    spare: int
    data: int

    @property
    def limit(self) -> int:
        return sum(self)

    @property
    def buffer(self) -> int:
        return self.buffers // _BUFFERS

    @property
    def capacity(self) -> int:
        """The most that the data may take."""
        return self.data + self.spare

    @property
    def warning(self) -> int:
        """Members warn if the data takes more."""
        return int(self.capacity * _WARNING_SHARE)

    @property
    def process(self) -> int:
        """The process size above which the kernel is about to kill the member."""
        return self.limit - self.kernel

    @property
    def soft_limit(self) -> int:
        """The process size above which clients can borrow nothing beyond their own share."""
        return self.process - self.clients

    @property
    def overhead(self) -> int:
        """The most that a process takes without data, clients and the cache in ``spare``."""
        return self.soft_limit - self.capacity


class Ceilings(NamedTuple):
    """The most bytes that clients may hold: in all, and for one purpose."""

    total: int
    #: Applies separately to streams and to watches.
    long_lived: int
    #: Applies separately to requests and to events.
    waiting: int
    #: Applies separately to waiting writes, unapplied writes, one write's response, and audit records.
    writes: int
    #: The events of one revision that are encoded in memory.  The others stay on disk.
    revision: int
    #: All long keys together.  Each takes up to six times its size while it is deleted.
    long_keys: int
    #: Each table with a row for a client or a prefix, such as that of verified tokens.
    table: int


def plan_for(limit_bytes: int, inherited_bytes: int = 0) -> Plan:
    """Divide a memory limit into shares.

    The shares ``kernel``, ``clients`` and ``spare`` are safety margins that grow with the limit.  A store
    that was already too large when it opened, as after a restore, needs some of that memory to keep working.
    For such a store, ``inherited_bytes`` is the size of its keys, and is subtracted from the limit before the
    margins are computed.  Keys need no margin because they are stored packed: their memory doesn't jump as a
    dictionary's does when it resizes.
    """
    inherited_bytes = max(0, min(inherited_bytes, limit_bytes - _SMALL_LIMIT_BYTES))
    part = limit_bytes // _LIMIT_DIVISOR
    margin = (limit_bytes - inherited_bytes) // _LIMIT_DIVISOR
    caches = min(part, 32 * _MIB)
    shares = Plan(
        program=0,
        kernel=margin + min(2 * margin, 32 * _MIB) + inherited_bytes // _PAGES_PER_TABLE,
        buffers=_BUFFERS * min(part, 8 * _MIB),
        block_cache=caches // 8,
        records=caches - caches // 8,
        clients=5 * margin,
        spare=2 * margin,
        data=8 * part,  # the minimum, even if that leaves too little for the program
    )
    remaining_bytes = limit_bytes - shares.limit
    program_bytes = min(_PROGRAM_BYTES, remaining_bytes)
    return shares._replace(program=program_bytes, data=shares.data + remaining_bytes - program_bytes)


def largest_process(limit_bytes: int) -> int:
    """Return the largest process size that any plan allows.  Above it, a member exits before an OOM kill."""
    return plan_for(limit_bytes, limit_bytes).process


def ceilings_for(limit_bytes: int) -> Ceilings:
    part = limit_bytes // _LIMIT_DIVISOR
    return Ceilings(
        total=32 * part,
        long_lived=16 * part,
        waiting=8 * part,
        writes=min(4 * part, 128 * _MIB),
        revision=min(2 * part, 32 * _MIB),
        long_keys=4 * part,
        table=part,
    )


def records_bytes(limit_bytes: int, unused_bytes: int, *, is_machine: bool) -> int:
    """Return the most that the current records may take.  Half of the data's unused share stays free.

    ``is_machine`` says that the limit is only the machine's memory, which other programs need too.
    """
    own_bytes = min(limit_bytes, _ASSUMED_LIMIT_BYTES) if is_machine else limit_bytes
    return max(min(own_bytes // 4, unused_bytes // 2), 0)


def limit_for_data(size_bytes: int, current_bytes: int) -> int:
    """Return a round limit, well above the current one, under which this much data causes no warning."""
    limit_bytes = _SMALL_LIMIT_BYTES
    while (plan := plan_for(limit_bytes)).warning < size_bytes or plan.soft_limit <= current_bytes:
        # Eight steps per power of two: 128, 144, 160 MiB and so on.
        limit_bytes += 1 << (limit_bytes.bit_length() - 4)
    return limit_bytes
