"""Tells whether a lease renewal has to wait for the entries that are committed but not applied yet.

With ``FastLeaseKeepAlive``, the leader renews leases without waiting until it has applied those entries.
That would be wrong if one of them revokes the lease, because a follower may have applied it and told a client
already.  So the leader scans the entries, and waits if any of them may affect the lease.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from kvnode.apply.commands import (
    AS_USER_KIND_OFFSET,
    CommandKind,
    decode_as_user,
    decode_commands,
    decode_lease_ids,
    parse,
)
from kvnode.apply.errors import MalformedCommandError
from kvnode.pb.rpc_pb2 import LeaseRevokeRequest
from kvnode.raft.errors import CompactedError, UnavailableError
from kvnode.raft.types import Entry, EntryKind
from kvnode.server.core.replica import Replica

__all__ = ["may_affect_leases", "unapplied_entries"]

#: If the unapplied entries exceed either limit, a renewal just waits.  It takes about 2 ms to scan 2000
#: commands.
MAX_COMMANDS: Final = 2000
MAX_BYTES: Final = 16 * 2**20

_AS_USER: Final = int(CommandKind.AS_USER)
#: These commands can't end or shorten a lease, or stop renewals.  A kind that isn't listed makes renewals
#: wait.
_HARMLESS: Final = frozenset(
    {
        CommandKind.PUT,
        CommandKind.DELETE_RANGE,
        CommandKind.TXN,
        CommandKind.COMPACT,
        CommandKind.LEASE_GRANT,
        CommandKind.STAMP,
        CommandKind.AUTHENTICATE,
        CommandKind.QUOTA_COUNT,
    }
)


def unapplied_entries(replica: Replica) -> Sequence[Entry] | None:
    """Return the unapplied entries that others may have applied; None if there are too many."""
    first, stop = replica.applied_index + 1, replica.node.visible_index + 1
    if first >= stop:
        return ()
    try:
        entries = replica.node.entries(first, min(stop, first + MAX_COMMANDS) - 1, MAX_BYTES)
    except (CompactedError, UnavailableError):
        return None
    return entries if len(entries) == stop - first else None


def may_affect_leases(entries: Iterable[Entry], lease_ids: set[int]) -> bool:
    """Return False only if the entries certainly leave these live leases as they are."""
    commands = 0
    try:
        for entry in entries:
            if entry.kind is not EntryKind.NORMAL:
                return True
            for kind, _, payload in decode_commands(entry.data):
                commands += 1
                if commands > MAX_COMMANDS or _may_affect(kind, payload, lease_ids):
                    return True
    except MalformedCommandError:
        return True
    return False


def _may_affect(kind: int, payload: bytes, lease_ids: set[int]) -> bool:
    if kind == _AS_USER:
        if len(payload) > AS_USER_KIND_OFFSET and payload[AS_USER_KIND_OFFSET] in _HARMLESS:
            # AS_USER wraps another command.  Reading only its kind avoids the copy that decoding makes.
            return False
        _, kind, payload = decode_as_user(payload)
    if kind in _HARMLESS:
        return False
    if kind == CommandKind.LEASE_REVOKE:
        return parse(LeaseRevokeRequest, payload).ID in lease_ids
    return kind != CommandKind.LEASE_REVOKE_MANY or not lease_ids.isdisjoint(decode_lease_ids(payload))
