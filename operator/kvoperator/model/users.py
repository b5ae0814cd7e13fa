"""A KVUser's permissions and names. The names distinguish the operator's accounts from hand-made ones.

A tenant is another namespace to which the cluster's `spec.grants` gives a key prefix. The names of its
KVUsers begin with NAMESPACE/. No KVUser can choose a name with a slash, so none can take over an account of
another namespace.
"""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.model.auth import ROOT, Access, Permissions, add_permission, range_of_prefix
from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "AWAITED_ROLE_PREFIX",
    "AWAITED_ROLE_VARIABLE",
    "AWAITS_LOGIN_VARIABLE",
    "Identity",
    "asked_permissions",
    "cluster_namespace",
    "identity_of",
    "identity_of_role",
    "is_new",
    "qualified_name",
    "secret_name_of",
    "tenant_of",
]

AWAITED_ROLE_VARIABLE: Final = "KVNODE_AWAITED_ROLE"
"""A member refuses the KVUsers' accounts until the role that this variable names exists.

A KVUser may be deleted while all members are stopped. After they restart, the operator removes such accounts
first, and only then creates the role. See `cluster.plan.facts.access`.
"""
AWAITS_LOGIN_VARIABLE: Final = "KVNODE_AWAITS_LOGIN"
"""With this variable, a member serves only clients with a certificate while authentication is off."""
AWAITED_ROLE_PREFIX: Final = "kvusers-checked:"
_ACCESS: Final[dict[str, Access]] = {"Read": "read", "Write": "write", "ReadWrite": "readwrite"}
_USERNAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
_MAX_NAME_LENGTH: Final = 64
"""The limit of a certificate's common name."""
_CERTIFICATE_MARK: Final = "+cert-"
"""Members know it too. If such a user is gone, they ask its clients to connect again."""
_TAG_LENGTH: Final = 12
_ROLE: Final = re.compile(rf"kvuser:(?:([a-z0-9-]+)/)?([a-z0-9][a-z0-9.-]*)(?::({_USERNAME.pattern}))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """A KVUser's names in its cluster. Only ``cluster`` can change during the KVUser's life."""

    cluster: str
    user: str
    role: str
    """The KVUser's role, whose existence also shows that the operator manages the user.

    The operator creates the role only while the user name is unused, so it never exists for a user that
    somebody created by hand.
    """
    tenant: str
    """The KVUser's namespace; empty if that is the cluster's."""

    @property
    def stand_ins(self) -> tuple[str, str]:
        """Further users with the same role. Rotations give them the new password first, in turn."""
        return f"{self.user}+next", f"{self.user}+next2"

    @property
    def users(self) -> tuple[str, ...]:
        return self.user, *self.stand_ins

    def certificate_user(self, seed: str) -> str:
        """A further user with the same role and no password, whom the operator's certificates name.

        ``seed`` differs for each KVUser of a name and for each of its Secrets, so that no name comes back.
        """
        return f"{self._certificate_stem}{hashlib.sha256(seed.encode()).hexdigest()[:_TAG_LENGTH]}"

    def is_certificate_user(self, name: str) -> bool:
        """Whether ``name`` is that user of any KVUser with this user name."""
        stem, tag = name[:-_TAG_LENGTH], name[-_TAG_LENGTH:]
        return stem == self._certificate_stem and not tag.strip("0123456789abcdef")

    @property
    def _certificate_stem(self) -> str:
        return (
            _shortened(self.user, _MAX_NAME_LENGTH - len(_CERTIFICATE_MARK) - _TAG_LENGTH) + _CERTIFICATE_MARK
        )


def cluster_namespace(kvuser: Mapping[str, Any]) -> str:
    reference = (kvuser.get("spec") or {}).get("clusterRef") or {}
    return str(reference.get("namespace") or kvuser["metadata"]["namespace"])


def tenant_of(kvuser: Mapping[str, Any]) -> str:
    """The KVUser's namespace; empty if that is its cluster's."""
    namespace: str = kvuser["metadata"]["namespace"]
    return "" if namespace == cluster_namespace(kvuser) else namespace


def is_new(kvuser: Mapping[str, Any]) -> bool:
    """Whether the KVUser's status records no account."""
    return "clusterID" not in (kvuser.get("status") or {})


def asked_permissions(kvuser: Mapping[str, Any]) -> Permissions:
    """The most that the KVUser may have, whatever its grant is. Raises SpecError."""
    reader = Reader(kvuser.get("spec") or {}, "spec")
    if tenant_of(kvuser) and not reader.has("permissions"):
        return {range_of_prefix(""): "readwrite"}
    # An empty prefix may be a template's missing value, so all keys must be asked for in `permissions`.
    if not reader.has("permissions") and (prefix := reader.text("prefix")):
        return {range_of_prefix(prefix): "readwrite"}
    permissions: dict[tuple[bytes, bytes], Access] = {}
    for entry in reader.sections("permissions"):
        if entry.has("prefix") == bool(entry.text("key")):
            raise SpecError(entry.path(""), None, "set to exactly one of prefix and key")
        if entry.has("prefix"):
            keys = range_of_prefix(entry.text("prefix") or "")
        else:
            keys = (entry.required_text("key").encode(), b"")
        add_permission(permissions, keys, _ACCESS[entry.choice("access", _ACCESS, "")])
    return permissions


def secret_name_of(kvuser: Mapping[str, Any]) -> str:
    return str(Reader(kvuser["spec"], "spec").section("secret").text("name") or kvuser["metadata"]["name"])


def qualified_name(kvuser: Mapping[str, Any]) -> str:
    """What the KVUser is called in its cluster's namespace."""
    return _qualified(tenant_of(kvuser), kvuser["metadata"]["name"])


def identity_of(kvuser: Mapping[str, Any]) -> Identity:
    name = kvuser["metadata"]["name"]
    reader = Reader(kvuser.get("spec") or {}, "spec")
    user = reader.text("username") or name
    if user == ROOT or not _USERNAME.fullmatch(user):
        requirement = "a name other than root, of at most 64 letters, digits and the characters _.@-"
        raise SpecError("spec.username" if reader.has("username") else "metadata.name", user, requirement)
    reference = reader.section("clusterRef")
    cluster = reference.required_text("name")
    # Mark the field as read, so that `reject_unknown_fields` accepts it.
    reference.text("namespace")
    reference.reject_unknown_fields()
    return _identity(cluster, tenant_of(kvuser), name, user)


def identity_of_role(cluster: str, role: str) -> Identity | None:
    """None if the operator can't have made this role."""
    match = _ROLE.fullmatch(role)
    if match is None or match[2] == match[3] or (user := match[3] or match[2]) == ROOT:
        return None
    return _identity(cluster, match[1] or "", match[2], user)


def _identity(cluster: str, tenant: str, name: str, username: str) -> Identity:
    role = f"kvuser:{_qualified(tenant, name)}" + ("" if username == name else f":{username}")
    user = _qualified(tenant, username)
    user = _shortened(user, _MAX_NAME_LENGTH) if tenant else user
    return Identity(cluster=cluster, user=user, role=role, tenant=tenant)


def _shortened(name: str, length: int) -> str:
    """A hash keeps a truncated name unique. `_USERNAME` forbids "~", so no KVUser can choose the result."""
    if len(name) <= length:
        return name
    suffix = "~" + hashlib.sha256(name.encode()).hexdigest()[:32]
    return name[: length - len(suffix)] + suffix


def _qualified(tenant: str, name: str) -> str:
    return f"{tenant}/{name}" if tenant else name
