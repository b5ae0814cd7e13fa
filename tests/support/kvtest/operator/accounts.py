"""Users and roles of the simulated cluster, and ways to change KVUsers and Secrets by hand."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from kvclient.tokens import Credentials
from kvnode.api.auth.user_hold import AWAITED_ROLE_VARIABLE
from kvoperator.base.certificates import KeyPair, certificate_info
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import CLUSTERS, PODS, SECRETS, USERS, Manifest
from kvoperator.errors import MemberError
from kvoperator.manifests.credentials import content_of, secret_with
from kvoperator.model import auth
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.names import ALLOW_USERS
from kvoperator.model.quotas import QuotaRule, StoredQuotas
from kvoperator.model.users import AWAITED_ROLE_PREFIX, identity_of

if TYPE_CHECKING:
    from kvtest.operator.world import World

__all__ = [
    "Accounts",
    "add_user",
    "allow_users",
    "certificate_name",
    "pods_that_admit_users",
    "read_secret",
    "remember_certificates",
    "set_secret",
    "simulated_accounts",
    "unmet_promise",
    "user_condition",
]

NAMESPACE = "apps"


class Accounts:
    """What the members know. It refuses what they refuse."""

    def __init__(self) -> None:
        self.is_enabled = False
        self.revision = 1
        self.passwords: dict[str, str | None] = {}
        self.roles: dict[str, set[str]] = {}
        """The roles of each user."""
        self.permissions: dict[str, dict[tuple[bytes, bytes], auth.Access]] = {}
        self.quotas: dict[str, QuotaRule] = {}
        self.people: dict[str, str] = {}
        """The users that were made by hand, and their passwords."""

    def accepts(self, user: str, password: str) -> bool:
        return self.passwords.get(user) == password

    def admits(self, credentials: Credentials | None) -> bool:
        """Whether the caller may act as root."""
        if not self.is_enabled:
            return True
        is_known = credentials is not None and self.accepts(credentials.user, credentials.password)
        return is_known and credentials is not None and auth.ROOT in self.roles[credentials.user]

    def change(self, change: auth.AuthChange) -> None:
        try:
            self._change(change)
        except KeyError as error:
            raise MemberError(f"{change}: not found") from error
        self.revision += 1

    def _change(self, change: auth.AuthChange) -> None:
        match change:
            case auth.AddUser(user, password) if user not in self.roles:
                self.roles[user], self.passwords[user] = set(), password
            case auth.SetPassword(user, password) if user in self.roles:
                self.passwords[user] = password
            case auth.DeleteUser(user):
                del self.roles[user], self.passwords[user]
            case auth.AddRole(role) if role not in self.permissions:
                self.permissions[role] = {}
            case auth.DeleteRole(role):
                del self.permissions[role]
                for roles in self.roles.values():
                    roles.discard(role)
            case auth.GrantRole(user, role) if role == auth.ROOT or role in self.permissions:
                self.roles[user].add(role)
            case auth.RevokeRole(user, role):
                self.roles[user].remove(role)
            case auth.GrantPermission(role, keys, access):
                self.permissions[role][keys] = access
            case auth.RevokePermission(role, keys):
                del self.permissions[role][keys]
            case auth.EnableAuth() if auth.ROOT in self.roles[auth.ROOT]:
                self.is_enabled = True
            case _:
                raise MemberError(f"{change}: refused")


class _Session:
    """Implements `AccountsApi`. As with real members, a token ends when its user's password changes."""

    def __init__(self, world: "World", credentials: Credentials | None) -> None:
        self._world, self._credentials = world, credentials

    def _state(self, *, needs_root: bool = True) -> Accounts:
        world = self._world
        world.elect()
        if world.cluster is None or world.cluster.leader is None:
            raise MemberError("no quorum")
        if needs_root and not world.accounts.admits(self._credentials):
            raise MemberError("authentication failed")
        return world.accounts

    async def status(self) -> auth.AuthStatus:
        state = self._state(needs_root=False)
        assert self._world.cluster is not None
        return auth.AuthStatus(state.is_enabled, state.revision, self._world.cluster.id)

    async def accepts(self, user: str, password: str) -> bool:
        return self._state(needs_root=False).accepts(user, password)

    async def users(self) -> frozenset[str]:
        return frozenset(self._state().roles)

    async def roles(self) -> frozenset[str]:
        return frozenset(self._state().permissions)

    async def roles_of(self, user: str) -> frozenset[str] | None:
        roles = self._state().roles.get(user)
        return None if roles is None else frozenset(roles)

    async def permissions_of(self, role: str) -> auth.Permissions | None:
        found = self._state().permissions.get(role)
        return None if found is None else dict(found)

    async def quotas(self) -> StoredQuotas:
        return StoredQuotas(dict(self._state().quotas))

    async def set_quota(self, prefix: str, rule: QuotaRule | None) -> None:
        with self._changing(f"quota for {prefix}: {rule}") as state:
            if rule is None:
                del state.quotas[prefix]
            else:
                state.quotas[prefix] = rule

    async def change(self, change: auth.AuthChange) -> None:
        with self._changing(change) as state:
            state.change(change)

    @contextmanager
    def _changing(self, change: object) -> Iterator[Accounts]:
        self._world.say(f"operator: {change}")
        self._world._maybe_fail("member", is_after=False)
        self._world._require(not self._world.follower.forbids_users(self._world), f"{change} while following")
        yield self._state()
        self._world._maybe_fail("member", is_after=True)


@asynccontextmanager
async def simulated_accounts(world: "World", credentials: Credentials | None) -> AsyncIterator[AccountsApi]:
    yield _Session(world, credentials)


def add_user(world: "World", name: str = "shop", **spec: Any) -> Manifest:
    """Apply a KVUser that may, by default, read and write below its name."""
    default = {
        "clusterRef": {"name": "demo"},
        "permissions": [{"prefix": f"/{name}/", "access": "ReadWrite"}],
    }
    metadata = {"name": name, "namespace": NAMESPACE}
    body = {"apiVersion": USERS.api_version, "kind": USERS.kind, "metadata": metadata, "spec": default | spec}
    return world.kube.put(USERS, body)


def user_condition(world: "World", name: str = "shop") -> Manifest:
    user = world.kube.find(USERS, NAMESPACE, name) or {}
    return next(iter(user.get("status", {}).get("conditions", ())), {})


def read_secret(world: "World", name: str) -> dict[str, str]:
    secret = world.kube.find(SECRETS, NAMESPACE, name)
    return {key: value.decode() for key, value in content_of(secret).items()}


def certificate_name(world: "World", secret: str = "shop") -> str:
    """The user name in the Secret's certificate, or ""."""
    values = read_secret(world, secret)
    facts = certificate_info(KeyPair(values.get("tls.crt", "").encode(), values.get("tls.key", "").encode()))
    return facts.common_name if facts else ""


def remember_certificates(world: "World") -> None:
    """Call this before a Secret changes. A certificate's user outlasts the end of TLS."""
    for user in world.kube.all(USERS, NAMESPACE):
        if name := certificate_name(world, user["metadata"]["name"]):
            world.last_certificates[user["metadata"]["uid"]] = name


def set_secret(world: "World", name: str, values: dict[str, str]) -> None:
    """Create a Secret, or change some of its keys."""
    live = world.kube.find(SECRETS, NAMESPACE, name)
    content = content_of(live) | {key: value.encode() for key, value in values.items()}
    secret = secret_with(content, {"name": name, "namespace": NAMESPACE}, live, CommonMetadata())
    if live is None:
        world.kube.put(SECRETS, secret)
    else:
        world.kube.update(SECRETS, live, lambda one: one.update(data=secret["data"]))


def allow_users(world: "World", secret: str, users: str = "shop") -> None:
    live = world.kube.find(SECRETS, NAMESPACE, secret)
    assert live is not None
    world.kube.update(SECRETS, live, lambda one: one["metadata"].update(annotations={ALLOW_USERS: users}))


def pods_that_admit_users(world: "World") -> dict[str, bool]:
    """For each running member, whether it serves the accounts of KVUsers at its own address."""
    return {
        pod["metadata"]["name"]: all(
            one["value"] in world.accounts.permissions
            for one in pod["spec"]["containers"][0]["env"]
            if one["name"] == AWAITED_ROLE_VARIABLE
        )
        for pod in world.kube.all(PODS, NAMESPACE)
        if pod["metadata"]["uid"] in world.processes
    }


def unmet_promise(world: "World") -> str:
    """What doesn't yet work as the KVUsers and the Secrets say; empty if all does."""
    cluster, accounts = world.kube.find(CLUSTERS, NAMESPACE, "demo"), world.accounts
    if cluster is None or not cluster["spec"].get("auth", {}).get("managed"):
        return ""
    users = [one["metadata"]["name"] for one in world.kube.all(USERS, NAMESPACE)]
    for user, name in [("root", "demo-root"), ("root", "demo-root-applied"), *zip(users, users, strict=True)]:
        secret = read_secret(world, name)
        login = secret.get("username", "")
        if login not in (user, f"{user}+next", f"{user}+next2") or not accounts.accepts(
            login, secret["password"]
        ):
            return f"Secret {name} doesn't work"
    for user in users:
        role = f"kvuser:{user}"
        wanted = {(f"/{user}/".encode(), f"/{user}0".encode()): "readwrite"}
        if (
            accounts.roles[read_secret(world, user)["username"]] != {role}
            or accounts.roles[user] - {role}
            or accounts.permissions[role] != wanted
        ):
            return f"{user} has the wrong permissions"
        ready = user_condition(world, user)
        if ready.get("status") != "True" or ready["reason"] == "RotatingPassword":
            return f"KVUser {user} is not ready: {ready}"
    if not all(pods_that_admit_users(world).values()):
        return "a member keeps the users out"
    allowed = {"root", *accounts.people}
    allowed.update(role for role in accounts.permissions if role.startswith(AWAITED_ROLE_PREFIX))
    allowed.update(
        name for user in users for name in (user, f"{user}+next", f"{user}+next2", f"kvuser:{user}")
    )
    for one in world.kube.all(USERS, NAMESPACE):
        metadata = one["metadata"]
        allowed |= {
            certificate_name(world, metadata["name"]) or world.last_certificates.get(metadata["uid"], ""),
            identity_of(one).certificate_user(metadata["uid"]),
        }
    if left := {*accounts.roles, *accounts.permissions} - allowed:
        return f"{sorted(left)} have no KVUser"
    if not accounts.people.items() <= accounts.passwords.items():
        return "a user that a person made has been changed"
    return "" if accounts.is_enabled else "authentication is off"
