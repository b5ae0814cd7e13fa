"""Reads the operator's or a KVUser's credentials for a cluster from Secrets."""

from dataclasses import dataclass, replace

from kvtools.ctl.session import CommandFailedError

from kvoperator.manifests.credentials import content_of
from kvoperator.model.auth import ROOT, read_login_secret
from kvoperator.model.reading import Reader
from kvoperator.model.transport import PortTls
from kvoperator.plugin.cluster import Cluster, condition_of
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import Json, KubectlError, at
from kvoperator.user.spec import DEFAULT_KEYS

__all__ = ["Login", "login_of_user", "login_secret", "operators_login"]


@dataclass(frozen=True, kw_only=True, repr=False)
class Login:
    """Credentials for a cluster. Missing parts are empty."""

    user: str = ""
    password: str = ""
    authority: bytes = b""
    certificate: bytes = b""
    key: bytes = b""


def login_secret(cluster: Cluster) -> str | None:
    """The Secret with the password that the operator logs in with."""
    return read_login_secret(Reader(cluster.spec.get("auth") or {}, "spec.auth"), cluster.name)


def operators_login(cluster: Cluster, client_tls: PortTls, *, has_own_user: bool) -> Login:
    """The operator's credentials.

    ``has_own_user`` means that the caller logs in with --user or --cert. The result then has no password,
    only the CA and, if the members require one, the client certificate.
    """
    password_secret = None if has_own_user else login_secret(cluster)
    tls_secret = client_tls.operator_secret or client_tls.secret
    try:
        objects = cluster.kubectl.named("secrets", *{name for name in (password_secret, tls_secret) if name})
    except KubectlError as error:
        if not error.is_forbidden:
            raise
        raise KubectlError(f"{error}\nIf you may read the Secret of a KVUser, use --kvuser NAME") from None
    secrets = {secret["metadata"]["name"]: content_of(secret) for secret in objects}
    if tls_secret and not secrets.get(tls_secret, {}).get("ca.crt"):
        raise CommandFailedError(
            f"the Secret {tls_secret} in namespace {cluster.namespace} is missing or has no ca.crt"
        )
    # A new cluster has no Secret with a password yet, and needs none.
    login = _login({**secrets.get(tls_secret or "", {})}, DEFAULT_KEYS)
    password_login = _login(secrets.get(password_secret or "", {}), DEFAULT_KEYS)
    login = replace(login, user=password_login.user or ROOT, password=password_login.password)
    if client_tls.authorities:
        login = replace(login, authority=login.authority + b"\n" + client_tls.authorities.encode())
    if not client_tls.checks_certificate or (has_own_user and client_tls.is_certificate_optional):
        return replace(login, certificate=b"", key=b"")
    # Prefer the certificate: unlike a password, it works without a quorum and during a password change.
    return (
        replace(login, password="")
        if login.password and _has_common_name(login.certificate, login.user)
        else login
    )


def login_of_user(cluster: Cluster, user: Json) -> Login:
    name = user["metadata"]["name"]
    secret_name = at(user, "status", "secretName")
    if (other := at(user, "spec", "clusterRef", "name")) != cluster.name:
        raise CommandFailedError(f"KVUser {name} belongs to the cluster {other}, not to {cluster.name}")
    secret = cluster.kubectl.find("secrets", secret_name) if secret_name else None
    if secret is None:
        why = condition_of(user, "Ready").get("message") or "the operator has not written it yet"
        raise CommandFailedError(f"KVUser {name} has no Secret: {as_quoted(why)}")
    return _login(content_of(secret), {**DEFAULT_KEYS, **(at(user, "spec", "secret", "keys") or {})})


def _login(content: dict[str, bytes], keys: dict[str, str]) -> Login:
    values = {field: content.get(key, b"") for field, key in keys.items()}
    return Login(
        user=values["username"].decode(errors="replace").strip(),
        password=values["password"].decode(errors="replace").rstrip("\r\n"),
        authority=values["authority"],
        certificate=values["certificate"],
        key=values["privateKey"],
    )


def _has_common_name(certificate: bytes, user: str) -> bool:
    """Whether the certificate's common name is ``user``, so that it logs in as that user."""
    from cryptography import x509

    try:
        subject = x509.load_pem_x509_certificate(certificate).subject
    except ValueError:
        return False
    return [attribute.value for attribute in subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)][
        -1:
    ] == [user]
