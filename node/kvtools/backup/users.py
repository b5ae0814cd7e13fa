"""Finds out when users or roles changed.  The archiver notices that only at its next poll.

The PROGRESS record that ends the poll has the cluster's log of such changes, if the cluster keeps one.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from kvnode.backup.replay import auth_state
from kvnode.pb.history_pb2 import Lineage, UsersChange
from kvnode.storage.keyspace import ROLE_PREFIX, USER_PREFIX

from kvtools.backup.clock import end_of_second
from kvtools.backup.notes import UsersHole

__all__ = ["MAX_UNKNOWN_USERS_MS", "encode_log", "may_withdraw_access", "period_of_change"]

#: If the users are unknown for longer than this, the period can't be restored by time.
MAX_UNKNOWN_USERS_MS: Final = 10_000

#: The auth revision, and whether authentication is on.
AuthState = tuple[int, bool]


def encode_log(changes: Sequence[UsersChange]) -> bytes:
    return Lineage(users_changes=changes).SerializeToString()


def may_withdraw_access(before: dict[bytes, bytes], after: dict[bytes, bytes]) -> bool:
    """Return whether a user or role was changed or deleted, or authentication was turned on."""
    accounts = (key for key in before if key.startswith((USER_PREFIX, ROLE_PREFIX)))
    return auth_state(before)[1] < auth_state(after)[1] or any(
        before[key] != after.get(key) for key in accounts
    )


def period_of_change(log: bytes, before: AuthState, after: AuthState) -> UsersHole | None:
    """Return the period from the first to the last change between two auth states.

    Return None if the log lacks one of the changes or its time.
    """
    changes = Lineage.FromString(log).users_changes
    if not changes or changes[0].auth_revision > before[0]:
        return None
    found = []
    for former, change in pairwise(changes):
        # The log has no flag for whether authentication is on.  But enabling it is the only change that
        # doesn't increase the auth revision, so an unchanged revision stands in for that flag.
        if before < (change.auth_revision, change.auth_revision == former.auth_revision) <= after:
            found.append(change)
    if not found or not all(change.time_ms for change in found):
        return None
    first, last = found[0], found[-1]
    return UsersHole(
        end_of_second(first.time_ms) - 1, end_of_second(last.time_ms), first.revision, last.revision
    )
