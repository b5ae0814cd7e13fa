"""Finds the log entries that delete many keys, so that each can start a new apply batch.

A batch's changes become visible only when the whole batch is applied, and each member chooses its own batch
boundaries.  During a long deletion, a member can serve linearizable reads only if no other member has applied
more (see ``early_reads``).

Suppose entry 10 is a put and entry 11 a long deletion.  A member that batches the two stays at index 9 while
others reach 10, so its reads block until the deletion ends.  If the deletion always starts a batch, all
members wait at index 10.
"""

from typing import Final

from kvnode.apply.applier import Applier
from kvnode.apply.commands import (
    AS_USER_KIND_OFFSET,
    COMMAND_HEADER,
    CommandKind,
    decode_as_user,
    decode_lease_ids,
    parse,
)
from kvnode.apply.errors import MalformedCommandError
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest
from kvnode.raft.types import Entry, EntryKind
from kvnode.read.ranges import stop_of

__all__ = ["before_long_deletion", "is_long_deletion"]

#: Deleting this many keys takes some milliseconds.  Not ``Final``, so that tests can lower it.
MANY_KEYS = 1000

_HEADER_BYTES: Final[int] = COMMAND_HEADER.size
_AS_USER: Final = int(CommandKind.AS_USER)
#: Transactions are left out, because parsing each of them here would slow down all updates.
_DELETING_KINDS: Final = frozenset(
    map(int, (CommandKind.DELETE_RANGE, CommandKind.LEASE_REVOKE, CommandKind.LEASE_REVOKE_MANY))
)


def before_long_deletion(entries: tuple[Entry, ...], applier: Applier) -> tuple[Entry, ...]:
    """Cut ``entries`` before the first long deletion that follows an unapplied entry."""
    # + 2: start at the second unapplied entry, because the first one begins a batch anyway.
    for at in range(applier.applied_index + 2 - entries[0].index, len(entries)):
        if at > 0 and is_long_deletion(entries[at], applier):
            return entries[:at]
    return entries


def is_long_deletion(entry: Entry, applier: Applier) -> bool:
    """Return whether a command in the entry deletes at least ``MANY_KEYS`` keys.

    This avoids ``decode_commands``, which would copy every payload and not only those of deletions.
    """
    at = 0
    data = entry.data if entry.kind is EntryKind.NORMAL else b""
    while at + _HEADER_BYTES < len(data):
        kind, start = data[at], at + _HEADER_BYTES
        length: int = COMMAND_HEADER.unpack_from(data, at)[2]
        at = start + length
        if at > len(data):
            break
        is_wrapped = kind == _AS_USER and length > AS_USER_KIND_OFFSET
        inner_kind = data[start + AS_USER_KIND_OFFSET] if is_wrapped else kind
        if inner_kind in _DELETING_KINDS and _count_keys(kind, data[start:at], applier) >= MANY_KEYS:
            return True
    return False


def _count_keys(kind: int, payload: bytes, applier: Applier) -> int:
    try:
        if kind == _AS_USER:
            _, kind, payload = decode_as_user(payload)
        if kind == CommandKind.DELETE_RANGE:
            request = parse(DeleteRangeRequest, payload)
            end = request.range_end
            return applier.store.index.count(request.key, stop_of(end)) if end else 1
        is_single_lease = kind == CommandKind.LEASE_REVOKE
        lease_ids = (
            [parse(LeaseRevokeRequest, payload).ID] if is_single_lease else list(decode_lease_ids(payload))
        )
    except MalformedCommandError:
        return 0
    return sum(len(lease.keys) for lease in map(applier.lessor.get, lease_ids) if lease is not None)
