"""Explains why a server has refused a user.  Its own message must stay etcd's, which gives no details."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, Final

from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.auth_pb2 import Permission

from kvclient._base.real_time import monotonic
from kvclient._base.single_flight import SingleFlight
from kvclient._transport.namespace import KeyedPart, keyed_parts
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.keys import as_text, prefix_end
from kvclient.methods import ROLE_GET, USER_GET, Method

__all__ = ["DENIED", "Denials", "certificate_user", "login_advice"]

DENIED: Final = "etcdserver: permission denied"

# A program that is refused in a loop reads its roles only this often.
_REMEMBERED_S: Final = 5.0
_MAX_NAMED: Final = 5
_MAX_KEY_BYTES: Final = 200
_VERBS: Final = {Permission.READ: "read", Permission.WRITE: "write", Permission.READWRITE: "read and write"}
_LEASE_CALLS: Final = (pb.LeaseRevokeRequest, pb.LeaseTimeToLiveRequest, pb.LeaseLeasesRequest)


def login_advice(error: KvClientError, request: object) -> str:
    """Return what to do if the server doesn't know who is calling, or "" for other errors."""
    if error.text == "etcdserver: user name is empty":
        return "Give a user and a password, or mount a KVUser's Secret for kvctl and Client.from_env()"
    if isinstance(request, pb.AuthenticateRequest):
        if error.text.endswith("password was given for no password user"):
            return f"The user {request.name} logs in with its certificate, so give no user or password"
        if error.text.endswith("invalid user ID or password") and request.name != "root":
            return (
                f"Check the password of {request.name}. If it is a KVUser, check that it is Ready, and mount"
                " its Secret: variables keep an old password"
            )
    return ""


def certificate_user(cert_file: Path | str | None) -> str:
    """Return the common name of a client certificate, which is the user if there is no password."""
    if cert_file is not None:
        with suppress(OSError, AttributeError):
            # The standard library has no public way to decode a certificate.
            subject = ssl._ssl._test_decode_cert(cert_file)["subject"]  # type: ignore[attr-defined]
            return next((value for part in subject for kind, value in part if kind == "commonName"), "")
    return ""


class Denials:
    """Compares denied requests with the user's own roles, which every user may read."""

    def __init__(self, call: Callable[[Method[Any, Any], Any], Awaitable[Any]]) -> None:
        self._call = call
        self._lookups = SingleFlight()
        #: None if the roles could not be read.
        self._granted: list[Permission] | None = None
        self._fresh_until_s = -inf

    async def advice(self, user: str, request: object, timeout_s: float) -> str:
        """Name the user, the keys that it lacks, and, if the cluster tells in time, those that it has."""
        who = f"The user {user}" if user else "This user"
        parts = list(keyed_parts(request))
        if not parts and not isinstance(request, _LEASE_CALLS):
            return f"{who} needs the role root for this call"
        granted = await self._permissions(user, timeout_s) if user else None
        lacking = [
            f"{_VERBS[access]} {_named(part.key, _end(part))}"
            for part in parts
            for access in _needs(part)
            if not _is_covered(part, access, granted or ())
        ]
        if granted is None:
            return f"{who} tried to {_listed(lacking) or 'use a lease'}; check the user and its roles"
        allowed = _listed([f"{_VERBS[each.permType]} {_named(each.key, each.range_end)}" for each in granted])
        if lacking:
            cause = f"may not {_listed(lacking)}"
        elif not parts or any(isinstance(part, pb.PutRequest) and part.lease for part in parts):
            cause = "may not use a lease that has keys of others"
        else:
            cause = f"was refused {_named(parts[0].key, _end(parts[0]))}, but its roles may just have changed"
        return f"{who} {cause}. It may {allowed or 'use no keys'}"

    async def _permissions(self, user: str, timeout_s: float) -> list[Permission] | None:
        async def read() -> None:
            granted = None
            with suppress(KvClientError, ClientClosedError, TimeoutError):
                async with asyncio.timeout(timeout_s):
                    names = (await self._call(USER_GET, pb.AuthUserGetRequest(name=user))).roles
                    roles = [await self._call(ROLE_GET, pb.AuthRoleGetRequest(role=name)) for name in names]
                granted = [permission for role in roles for permission in role.perm]
            self._granted, self._fresh_until_s = granted, monotonic() + _REMEMBERED_S

        await self._lookups.run(read, lambda: monotonic() > self._fresh_until_s)
        return self._granted


def _needs(part: KeyedPart) -> list[Permission.Type.ValueType]:
    if isinstance(part, pb.PutRequest | pb.DeleteRangeRequest):
        return [Permission.WRITE, Permission.READ] if part.prev_kv else [Permission.WRITE]
    return [Permission.READ]


def _end(part: KeyedPart) -> bytes:
    return b"" if isinstance(part, pb.PutRequest) else part.range_end


def _is_covered(part: KeyedPart, access: int, granted: Sequence[Permission]) -> bool:
    uncovered, end = part.key, _end(part) or part.key + b"\0"
    for each in sorted(granted, key=lambda each: each.key):
        if each.permType in (access, Permission.READWRITE) and each.key <= uncovered:
            if each.range_end == b"\0":
                return True
            uncovered = max(uncovered, each.range_end or each.key + b"\0")
    return end != b"\0" and uncovered >= end and uncovered != part.key


def _named(key: bytes, end: bytes) -> str:
    if not end:
        return f"the key {_quoted(key)}"
    stem = key.removesuffix(b"\0")
    if end == prefix_end(stem):
        return f"the prefix {_quoted(stem)}" if stem else "all keys"
    return f"the keys from {_quoted(key)}" + ("" if end == b"\0" else f" to {_quoted(end)}")


def _quoted(key: bytes) -> str:
    return repr(as_text(key[:_MAX_KEY_BYTES])) + ("..." if len(key) > _MAX_KEY_BYTES else "")


def _listed(items: Sequence[str]) -> str:
    unique = list(dict.fromkeys(items))
    rest = len(unique) - _MAX_NAMED
    return ", ".join(unique[:_MAX_NAMED]) + (f", and {rest} more" if rest > 0 else "")
