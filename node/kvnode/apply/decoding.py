"""Decodes commands for people who inspect a log.

Password hashes and parts of tokens are left out, because they must not appear in a terminal.
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError, Message

from kvnode.apply.commands import (
    CommandKind,
    decode_as_user,
    decode_authenticate,
    decode_commands,
    decode_lease_ids,
)
from kvnode.apply.errors import MalformedCommandError
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.follow_pb2 import FollowRequest
from kvnode.pb.history_records_pb2 import LeaderStamp
from kvnode.pb.quota_pb2 import QuotaDeleteRequest, QuotaSetRequest

__all__ = ["DecodedCommand", "decode_entry"]

_MESSAGES: Final[Mapping[CommandKind, type[Message]]] = {
    CommandKind.PUT: pb.PutRequest,
    CommandKind.DELETE_RANGE: pb.DeleteRangeRequest,
    CommandKind.TXN: pb.TxnRequest,
    CommandKind.COMPACT: pb.CompactionRequest,
    CommandKind.LEASE_GRANT: pb.LeaseGrantRequest,
    CommandKind.LEASE_REVOKE: pb.LeaseRevokeRequest,
    CommandKind.LEASE_CHECKPOINT: pb.LeaseCheckpointRequest,
    CommandKind.ALARM: pb.AlarmRequest,
    CommandKind.STAMP: LeaderStamp,
    CommandKind.QUOTA_SET: QuotaSetRequest,
    CommandKind.QUOTA_DELETE: QuotaDeleteRequest,
    CommandKind.AUTH_ENABLE: pb.AuthEnableRequest,
    CommandKind.AUTH_DISABLE: pb.AuthDisableRequest,
    CommandKind.USER_ADD: pb.AuthUserAddRequest,
    CommandKind.USER_DELETE: pb.AuthUserDeleteRequest,
    CommandKind.USER_CHANGE_PASSWORD: pb.AuthUserChangePasswordRequest,
    CommandKind.USER_GRANT_ROLE: pb.AuthUserGrantRoleRequest,
    CommandKind.USER_REVOKE_ROLE: pb.AuthUserRevokeRoleRequest,
    CommandKind.ROLE_ADD: pb.AuthRoleAddRequest,
    CommandKind.ROLE_DELETE: pb.AuthRoleDeleteRequest,
    CommandKind.ROLE_GRANT_PERMISSION: pb.AuthRoleGrantPermissionRequest,
    CommandKind.ROLE_REVOKE_PERMISSION: pb.AuthRoleRevokePermissionRequest,
}
_SECRET_FIELDS: Final = ("password", "hashedPassword")
#: The commands whose payload may contain a secret: two that ``_content`` handles specially, and all whose
#: message has a secret field.
_SECRET_KINDS: Final = {CommandKind.AUTHENTICATE, CommandKind.FOLLOW} | {
    kind
    for kind, message in _MESSAGES.items()
    if set(_SECRET_FIELDS) & set(message.DESCRIPTOR.fields_by_name)
}


class DecodedCommand(NamedTuple):
    """One command of an entry."""

    #: The kind's name, or its number if this program doesn't know the kind.
    kind: str
    request_id: int
    #: The user who sent the command; None for a member's own commands, and while auth is off.
    user: str | None
    #: None if the payload can't be decoded.
    content: Message | Mapping[str, object] | None
    #: Empty if it may contain a secret.
    payload: bytes


def decode_entry(data: bytes) -> list[DecodedCommand]:
    """Return the commands of a NORMAL entry.  The first entry of a leader's term has none.

    Raises:
        MalformedCommandError: the data ends in the middle of a command.
    """
    return [_decoded(kind, request_id, payload) for kind, request_id, payload in decode_commands(data)]


def _decoded(kind: int, request_id: int, payload: bytes) -> DecodedCommand:
    user: str | None = None
    try:
        if kind == CommandKind.AS_USER:
            caller, kind, payload = decode_as_user(payload)
            user = caller.user
        name = CommandKind(kind).name
        content = _content(CommandKind(kind), payload)
    except (MalformedCommandError, DecodeError, ValueError):
        name = CommandKind(kind).name if kind in CommandKind._value2member_map_ else str(kind)
        content = None
    return DecodedCommand(name, request_id, user, content, b"" if kind in _SECRET_KINDS else payload)


def _content(kind: CommandKind, payload: bytes) -> Message | Mapping[str, object]:
    if kind in _MESSAGES:
        message = _MESSAGES[kind].FromString(payload)
        for name in _SECRET_FIELDS:
            if name in message.DESCRIPTOR.fields_by_name:
                message.ClearField(name)
        return message
    if kind is CommandKind.LEASE_REVOKE_MANY:
        return {"IDs": list(decode_lease_ids(payload))}
    if kind is CommandKind.AUTHENTICATE:
        return {"name": decode_authenticate(payload)[0]}
    if kind is CommandKind.FEATURE_LEVEL:
        return {"level": int.from_bytes(payload[:8], "big")}
    if kind is CommandKind.FOLLOW:
        step = FollowRequest.FromString(payload)
        step.ClearField("data")  # it may have the source's users
        return step
    fields = json.loads(payload) if payload else {}
    return fields if isinstance(fields, dict) else {"value": fields}
