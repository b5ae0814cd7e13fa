"""The format of the data in a NORMAL log entry.

An entry contains a batch of commands, one after the other::

    kind u8 | request id u64 | payload length u32 | payload        (big-endian)

The payload is the client's request, byte for byte, so that it is encoded only once, by the client.  A request
ID is unique per proposing member and process start.  The proposer finds the waiting caller by it; other
members ignore it.  An entry without data is the one that a leader writes at the start of its term.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Final, TypeVar

from google.protobuf.message import Message

from kvnode.apply.errors import MalformedCommandError
from kvnode.auth.caller import Caller

__all__ = [
    "AS_USER_KIND_OFFSET",
    "COMMAND_HEADER",
    "CommandKind",
    "count_commands",
    "decode_as_user",
    "decode_authenticate",
    "decode_commands",
    "decode_lease_ids",
    "encode_as_user",
    "encode_authenticate",
    "encode_command",
    "encode_lease_ids",
    "parse",
]

_M = TypeVar("_M", bound=Message)

#: kind, request ID, payload length.
COMMAND_HEADER: Final = struct.Struct(">BQI")
_pack_header: Final = COMMAND_HEADER.pack

#: Auth revision, length of the user name, kind of the inner command.
_AS_USER: Final = struct.Struct(">QIB")
#: Offset of the inner command's kind in the payload of AS_USER.
AS_USER_KIND_OFFSET: Final = _AS_USER.size - 1


class CommandKind(IntEnum):
    """The type of a command.  The numbers are stored in logs, so never reuse one.

    A new kind needs a feature level (see ``levels``).
    """

    PUT = 1
    """PutRequest"""
    DELETE_RANGE = 2
    """DeleteRangeRequest"""
    TXN = 3
    """TxnRequest"""
    COMPACT = 4
    """CompactionRequest"""
    LEASE_GRANT = 5
    """LeaseGrantRequest with ID and TTL set by the proposer, as members could choose them differently"""
    LEASE_REVOKE = 6
    """LeaseRevokeRequest"""
    LEASE_REVOKE_MANY = 7
    """Expired leases, u64 IDs end to end (see ``encode_lease_ids``): one entry for many expiries"""
    LEASE_CHECKPOINT = 8
    """LeaseCheckpointRequest"""
    ALARM = 9
    """AlarmRequest"""
    MEMBER_ATTRIBUTES = 10
    """A member's new name, client URLs or peer URLs as JSON (see ``membership``)"""
    DOWNGRADE = 11
    """The target of a downgrade, or empty to end the downgrade (see ``cluster_version``)"""
    CLUSTER_VERSION = 12
    """The version that all members support, as the leader found out (see ``cluster_version``)"""
    FEATURE_LEVEL = 13
    """A new feature level of the cluster, and the members that understand it (see ``levels``)"""
    FOLLOW = 14
    """FollowRequest (see ``following``)"""
    STAMP = 15
    """LeaderStamp: the time of the next commands, and the ID of the leader's term (see ``history``)"""
    END_HISTORY = 16
    """No payload: the cluster was recovered, and may have lost writes (see ``history``)"""
    QUOTA_SET = 17
    """QuotaSetRequest"""
    QUOTA_DELETE = 18
    """QuotaDeleteRequest"""
    QUOTA_COUNT = 19
    """How many more keys to count for new quota rules, in decimal digits (see ``quotas.ledger``)"""
    AS_USER = 20
    """Another command on behalf of a user, whose permissions are checked at apply (see ``encode_as_user``)"""
    AUTH_ENABLE = 21
    """AuthEnableRequest"""
    AUTH_DISABLE = 22
    """AuthDisableRequest"""
    AUTHENTICATE = 23
    """A user whose password was right, and the prefix of the new token (see ``encode_authenticate``)"""
    USER_ADD = 24
    """AuthUserAddRequest with the password's hash, never with the password"""
    USER_DELETE = 25
    """AuthUserDeleteRequest"""
    USER_CHANGE_PASSWORD = 26
    """AuthUserChangePasswordRequest with the password's hash, never with the password"""
    USER_GRANT_ROLE = 27
    """AuthUserGrantRoleRequest"""
    USER_REVOKE_ROLE = 28
    """AuthUserRevokeRoleRequest"""
    ROLE_ADD = 29
    """AuthRoleAddRequest"""
    ROLE_DELETE = 30
    """AuthRoleDeleteRequest"""
    ROLE_GRANT_PERMISSION = 31
    """AuthRoleGrantPermissionRequest"""
    ROLE_REVOKE_PERMISSION = 32
    """AuthRoleRevokePermissionRequest"""


def encode_command(kind: CommandKind, request_id: int, payload: bytes) -> bytes:
    """Return one encoded command.  To get an entry's data, join any number of them."""
    return _pack_header(kind, request_id, len(payload)) + payload


def decode_commands(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield ``(kind, request_id, payload)`` of every command in an entry's data.

    The kind stays a plain number, because handling unknown kinds is up to the caller.

    Raises:
        MalformedCommandError: the data ends in the middle of a command.
    """
    position, end = 0, len(data)
    header_size = COMMAND_HEADER.size
    unpack = COMMAND_HEADER.unpack_from
    while position < end:
        start = position + header_size
        if start > end:
            raise MalformedCommandError(f"{end - position} bytes left where a command should begin")
        kind, request_id, length = unpack(data, position)
        position = start + length
        if position > end:
            raise MalformedCommandError(f"a payload of {length} bytes runs past the end of its entry")
        yield kind, request_id, data[start:position]


def count_commands(data: bytes, limit: int) -> int:
    """Count the commands in an entry's data, up to ``limit``.  Malformed data raises nothing."""
    count = position = 0
    while count < limit and position + COMMAND_HEADER.size <= len(data):
        position += COMMAND_HEADER.size + COMMAND_HEADER.unpack_from(data, position)[2]
        count += 1
    return count


def parse(message_type: type[_M], payload: bytes) -> _M:
    """Return the request in a payload.

    Raises:
        MalformedCommandError: the payload can't be parsed as this type.
    """
    try:
        return message_type.FromString(payload)
    except MemoryError:
        raise
    except Exception as error:  # its type depends on protobuf's version and implementation
        raise MalformedCommandError from error


def encode_lease_ids(lease_ids: list[int]) -> bytes:
    """Return the payload of LEASE_REVOKE_MANY."""
    return struct.pack(f">{len(lease_ids)}q", *lease_ids)


def decode_lease_ids(payload: bytes) -> tuple[int, ...]:
    """Return the lease IDs of a LEASE_REVOKE_MANY.

    Raises:
        MalformedCommandError: the length is not a multiple of 8.
    """
    if len(payload) % 8:
        raise MalformedCommandError(f"lease IDs of {len(payload)} bytes")
    return struct.unpack(f">{len(payload) // 8}q", payload)


def encode_as_user(caller: Caller, kind: CommandKind, payload: bytes) -> bytes:
    """Return the payload of AS_USER: auth revision u64 | name length u32 | kind u8 | name | payload.

    ``MEMBER`` has the highest auth revision, which no user can have.
    """
    user = caller.user.encode()
    return _AS_USER.pack(caller.auth_revision, len(user), kind) + user + payload


def decode_as_user(payload: bytes) -> tuple[Caller, int, bytes]:
    """Return the caller, and the kind and payload of the inner command, of an AS_USER.

    Raises:
        MalformedCommandError: ``encode_as_user`` did not make it.
    """
    if len(payload) < _AS_USER.size:
        raise MalformedCommandError(f"a command on behalf of a user in {len(payload)} bytes")
    auth_revision, name_length, kind = _AS_USER.unpack_from(payload)
    end = _AS_USER.size + name_length
    if end > len(payload):
        raise MalformedCommandError(f"a user name of {name_length} bytes runs past the end of its command")
    return Caller(_text(payload[_AS_USER.size : end]), auth_revision), kind, payload[end:]


def encode_authenticate(user: str, token_prefix: str) -> bytes:
    """Return the payload of AUTHENTICATE: length of the prefix u8 | prefix | name.

    The prefix is empty for self-contained tokens (JWT), which members don't have to remember.
    """
    prefix = token_prefix.encode()
    return bytes((len(prefix),)) + prefix + user.encode()


def decode_authenticate(payload: bytes) -> tuple[str, str]:
    """Return the user and the token prefix of an AUTHENTICATE.

    Raises:
        MalformedCommandError: ``encode_authenticate`` did not make it.
    """
    if not payload or len(payload) < 1 + payload[0]:
        raise MalformedCommandError("an authentication without its token")
    end = 1 + payload[0]
    return _text(payload[end:]), _text(payload[1:end])


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise MalformedCommandError("a name that is not UTF-8") from error
