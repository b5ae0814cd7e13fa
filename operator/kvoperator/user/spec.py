"""`KVUser.spec`, parsed and checked. The rules in the CRD refuse the same errors when it is applied."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from kvoperator.model.auth import Permissions
from kvoperator.model.grants import Grant
from kvoperator.model.permissions import narrowed
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.users import Identity, asked_permissions, identity_of, secret_name_of

__all__ = ["DEFAULT_KEYS", "UserSpec", "parse_user_spec", "within_grant"]

DEFAULT_KEYS: Final = {
    "endpoints": "endpoints",
    "username": "username",
    "password": "password",
    "authority": "ca.crt",
    "certificate": "tls.crt",
    "privateKey": "tls.key",
}
_DEFAULT_GRACE_S: Final = 150
"""The kubelet updates a mounted Secret within 90 s, or two minutes if it doesn't watch Secrets."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UserSpec:
    identity: Identity
    permissions: Permissions
    prefix: str | None
    """Where the application keeps its keys; see `user.prefixes`."""
    has_password: bool
    password_source: tuple[str, str] | None
    """A Secret and its key."""
    certificate_source: str | None
    is_certificate_anonymous: bool
    """The client certificate names no user, as the JSON gateway requires. The password is the login."""
    grace_s: int
    """How long the old password stays valid during a rotation."""
    secret_name: str
    keys: Mapping[str, str]
    mount_path: str
    exceeds_grant: bool = False
    """The KVUser asks for keys outside its grant. ``permissions`` has only the granted part."""


def parse_user_spec(user: Mapping[str, Any]) -> UserSpec:
    """Raises SpecError, which names the field."""
    reader = Reader(user.get("spec") or {}, "spec")
    secret, source = reader.section("secret"), reader.section("passwordSecretRef")
    spec = UserSpec(
        identity=identity_of(user),
        permissions=asked_permissions(user),
        prefix=_prefix(reader),
        has_password=reader.choice("login", ("Password", "Certificate"), "Password") == "Password",
        password_source=(
            (source.required_reference("name"), source.text("key") or "password")
            if reader.has("passwordSecretRef")
            else None
        ),
        certificate_source=reader.section("certificateSecretRef").reference("name"),
        is_certificate_anonymous=reader.boolean("anonymousCertificate", False),
        grace_s=reader.integer("passwordGracePeriodSeconds", _DEFAULT_GRACE_S),
        secret_name=secret_name_of(user),
        keys=_keys(secret.section("keys")),
        mount_path=(secret.text("mountPath") or "/etc/kvcluster/client").rstrip("/"),
    )
    if spec.password_source is not None and not spec.has_password:
        raise SpecError("spec.passwordSecretRef", None, "removed, because spec.login is Certificate")
    if spec.is_certificate_anonymous and (spec.certificate_source or not spec.has_password):
        raise SpecError(
            "spec.anonymousCertificate", True, "false with login Certificate or certificateSecretRef"
        )
    sources = {"passwordSecretRef": source.text("name"), "certificateSecretRef": spec.certificate_source}
    for field, other in sources.items():
        if other == spec.secret_name:
            raise SpecError(
                f"spec.{field}.name", other, "another Secret than the one that the operator writes"
            )
    return spec


def within_grant(user: Mapping[str, Any], spec: UserSpec, grant: Grant) -> UserSpec:
    """Limit a KVUser from another namespace to its granted prefix. By default, it gets the whole prefix."""
    if user["spec"].get("permissions") is None:
        return replace(spec, permissions=grant.permissions)
    confined = narrowed(spec.permissions, grant.permissions)
    return replace(spec, permissions=confined, exceeds_grant=confined != spec.permissions)


def _prefix(reader: Reader) -> str | None:
    prefix = reader.text("prefix") or ""
    if "\0" in prefix:
        raise SpecError(reader.path("prefix"), prefix, "free of NUL characters")
    return prefix if reader.has("prefix") else None


def _keys(reader: Reader) -> dict[str, str]:
    keys = {field: reader.text(field) or default for field, default in DEFAULT_KEYS.items()}
    reader.reject_unknown_fields()
    for field, key in keys.items():
        if reader.has(field) and (list(keys.values()).count(key) > 1 or key.startswith("ETCDCTL_")):
            raise SpecError(reader.path(field), key, "unlike the other keys, and not begin with ETCDCTL_")
    return keys
