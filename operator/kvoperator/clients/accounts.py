"""Reads and changes the users, roles and quotas of a cluster."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict
from typing import Final, Protocol, TypeVar, assert_never

from kvclient import KvClientError
from kvclient._services.client import Client
from kvclient._services.quotas import NoQuotasError
from kvclient.errors import AuthenticationFailedError
from kvclient.keys import KeyRange, as_text
from kvnode.pb import auth_pb2
from kvnode.status import StatusCode

from kvoperator.errors import MemberError, MemberRefusedError
from kvoperator.model import auth
from kvoperator.model.quotas import QuotaRule, StoredQuotas

__all__ = ["AccountsApi", "accounts_of"]

_FULL_OR_FENCED: Final = (StatusCode.RESOURCE_EXHAUSTED, StatusCode.FAILED_PRECONDITION)
_FULLEST_PREFIXES: Final = 5000
"""The most that members list."""
_MAX_ROLES: Final = 50_000
_MAX_USERS: Final = 4 * _MAX_ROLES
_MAX_ENTRIES: Final = 10_000
"""Of any other list in an answer. A team chooses the members' image, and so their answers."""
_FULL_RATIO: Final = 0.95
"""A quota counts as full from this ratio. Members refuse the write that would exceed a byte limit, so usage
seldom reaches the limit exactly."""
_ACCESS: Final[dict[int, auth.Access]] = {
    auth_pb2.Permission.READ: "read",
    auth_pb2.Permission.WRITE: "write",
    auth_pb2.Permission.READWRITE: "readwrite",
}

_T = TypeVar("_T")


class AccountsApi(Protocol):
    """What only root may change. Tests implement it with a fake. Every method can raise a MemberError."""

    async def status(self) -> auth.AuthStatus: ...

    async def accepts(self, user: str, password: str) -> bool:
        """Whether the user can log in with this password. Authentication must be on."""
        ...

    async def users(self) -> frozenset[str]: ...

    async def roles(self) -> frozenset[str]: ...

    async def roles_of(self, user: str) -> frozenset[str] | None:
        """None if there is no such user."""
        ...

    async def permissions_of(self, role: str) -> auth.Permissions | None:
        """None if there is no such role."""
        ...

    async def change(self, change: auth.AuthChange) -> None: ...

    async def quotas(self) -> StoredQuotas: ...

    async def set_quota(self, prefix: str, rule: QuotaRule | None) -> None:
        """None deletes the prefix's rule."""
        ...


@asynccontextmanager
async def accounts_of(client: Client) -> AsyncIterator[AccountsApi]:
    """`AccountsApi` over gRPC. It logs in once, at the first call, and closes the client at the end."""
    async with client:
        try:
            yield _Accounts(client)
        except KvClientError as error:
            raise MemberError(str(error)) from error


def _at_most(count: int, what: str, listed: Sequence[_T]) -> Sequence[_T]:
    if len(listed) > count:
        raise MemberError(f"the members list more than {count} {what}")
    return listed


class _Accounts:
    def __init__(self, client: Client) -> None:
        self._auth = client.auth
        self._quotas = client.quotas

    async def status(self) -> auth.AuthStatus:
        answer = await self._auth.status()
        return auth.AuthStatus(answer.enabled, answer.authRevision, answer.header.cluster_id)

    async def accepts(self, user: str, password: str) -> bool:
        try:
            await self._auth.authenticate(user, password)
        except KvClientError as error:
            if isinstance(error, AuthenticationFailedError) or "no password user" in error.text:
                return False
            raise
        return True

    async def users(self) -> frozenset[str]:
        return frozenset(_at_most(_MAX_USERS, "users", (await self._auth.users()).users))

    async def roles(self) -> frozenset[str]:
        return frozenset(_at_most(_MAX_ROLES, "roles", (await self._auth.roles()).roles))

    async def roles_of(self, user: str) -> frozenset[str] | None:
        try:
            return frozenset(_at_most(_MAX_ROLES, "roles", (await self._auth.user(user)).roles))
        except KvClientError as error:
            if error.text == "etcdserver: user name not found":
                return None
            raise

    async def permissions_of(self, role: str) -> auth.Permissions | None:
        try:
            answer = await self._auth.role(role)
        except KvClientError as error:
            if error.text == "etcdserver: role name not found":
                return None
            raise
        return {
            (permission.key, permission.range_end): _ACCESS[permission.permType]
            for permission in _at_most(_MAX_ENTRIES, f"permissions of {role}", answer.perm)
        }

    async def change(self, change: auth.AuthChange) -> None:
        calls = self._auth
        match change:
            case auth.AddUser(user, password):
                await calls.add_user(user, password)
            case auth.SetPassword(user, password):
                await calls.change_password(user, password)
            case auth.DeleteUser(user):
                await calls.delete_user(user)
            case auth.AddRole(role):
                await calls.add_role(role)
            case auth.DeleteRole(role):
                await calls.delete_role(role)
            case auth.GrantRole(user, role):
                await calls.grant_role(user, role)
            case auth.RevokeRole(user, role):
                await calls.revoke_role(user, role)
            case auth.GrantPermission(role, keys, access):
                try:
                    await calls.grant_permission(role, access, KeyRange(*keys))
                except KvClientError as error:
                    if error.code in _FULL_OR_FENCED:
                        raise MemberRefusedError(str(error)) from error
                    raise
            case auth.RevokePermission(role, keys):
                await calls.revoke_permission(role, KeyRange(*keys))
            case auth.EnableAuth():
                await calls.enable()
            case _:
                assert_never(change)

    async def quotas(self) -> StoredQuotas:
        try:
            listed = _at_most(_MAX_ENTRIES, "quota rules", (await self._quotas.list()).rules)
        except NoQuotasError:
            return StoredQuotas()  # setting a rule fails, and says why
        fullest = (await self._quotas.usage(limit=_FULLEST_PREFIXES)).usages if listed else ()
        usages = _at_most(_MAX_ENTRIES, "prefixes with quotas", fullest)
        rules = (
            QuotaRule(
                as_text(rule.prefix),
                rule.owner,
                rule.max_keys,
                rule.max_bytes,
                rule.max_bytes_per_second,
                rule.report_only,
            )
            for rule in listed
        )
        full = (
            usage.rule for usage in usages if usage.used_ratio >= _FULL_RATIO and not usage.rule.report_only
        )
        # The fullest come first, and must win.
        used = {
            as_text(key): usage.used_ratio
            for usage in reversed(usages)
            for key in (usage.prefix, usage.rule.prefix)
        }
        return StoredQuotas(
            {rule.prefix: rule for rule in rules}, frozenset(as_text(rule.prefix) for rule in full), used
        )

    async def set_quota(self, prefix: str, rule: QuotaRule | None) -> None:
        await (self._quotas.delete(prefix) if rule is None else self._quotas.set(**asdict(rule)))
