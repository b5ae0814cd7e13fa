"""The CA certificate and the client certificate in a KVUser's Secret."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvoperator.base.certificates import KeyPair, certificate_info, is_issued_by, is_trusted_by, issue
from kvoperator.clients.kube import has_labels
from kvoperator.manifests.credentials import content_of
from kvoperator.model import names
from kvoperator.model.conditions import Reason
from kvoperator.model.tls import ManagedTls, client_ca_secret
from kvoperator.model.users import Identity
from kvoperator.user.sources import SecretReader
from kvoperator.user.spec import UserSpec
from kvoperator.user.status import BlockedError

__all__ = ["UserTls", "certificate_user_in", "user_tls"]


@dataclass(frozen=True, slots=True)
class UserTls:
    values: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    problem: str = ""
    """Why the application needs a certificate and gets none."""


def certificate_user_in(values: Mapping[str, bytes], identity: Identity) -> str:
    """The `Identity.certificate_user` that the Secret's certificate names, or ""."""
    facts = certificate_info(KeyPair(values.get("certificate", b""), values.get("privateKey", b"")))
    return facts.common_name if facts and identity.is_certificate_user(facts.common_name) else ""


async def user_tls(
    sources: SecretReader,
    spec: UserSpec,
    old_values: Mapping[str, bytes],
    seed: str,
    *,
    can_add_user: bool = True,
) -> UserTls:
    """The Secret's TLS values. A certificate in ``old_values`` is kept until renewal is due.

    The next one names the same certificate user, so that open connections go on working. A certificate from
    0.10.0 names the KVUser's own user. So does its successor, unless ``can_add_user``.
    """
    tools, cluster = sources.tools, sources.cluster
    client_tls = cluster.spec.transport.client
    if not spec.has_password and not client_tls.checks_certificate:
        message = f"spec.login is Certificate, but KVCluster {cluster.name} asks no client for a certificate"
        raise BlockedError(Reason.CERTIFICATE_MISSING, message)
    if not cluster.spec.has_tls or client_tls.operator_secret is None:
        return UserTls()

    def required(name: str, content: Mapping[str, bytes], *keys: str) -> list[bytes]:
        if missing := [key for key in keys if not content.get(key)]:
            message = f"Secret {name} does not exist, or has no {missing[0]}"
            raise BlockedError(Reason.CERTIFICATE_MISSING, message)
        return [content[key] for key in keys]

    # Give the application the CAs with which the operator itself verifies the members.
    operator_secret = content_of(
        await tools.cache.recent_secret(cluster.namespace, client_tls.operator_secret)
    )
    (ca_certificate,) = required(client_tls.operator_secret, operator_secret, "ca.crt")
    values = {"authority": client_tls.authorities.encode() or ca_certificate}
    if spec.certificate_source is not None:
        source = await sources.read(spec.certificate_source)
        certificate, key = required(spec.certificate_source, source, "tls.crt", "tls.key")
        return UserTls({**values, "certificate": certificate, "privateKey": key})
    if not client_tls.checks_certificate:
        return UserTls(values)
    ca_secret = await tools.cache.recent_secret(cluster.namespace, client_ca_secret(cluster.name))
    content = content_of(ca_secret)
    authority = KeyPair(content.get("tls.crt", b""), content.get("tls.key", b""))
    issuer = certificate_info(authority)
    user = spec.identity.user
    now_s = tools.clock()
    pair = KeyPair(old_values.get("certificate", b""), old_values.get("privateKey", b""))
    old_pair_values = {name: old_values[name] for name in ("certificate", "privateKey") if name in old_values}
    facts = certificate_info(pair)
    is_trusted = is_trusted_by(pair.certificate, values["authority"])
    if (
        issuer is None
        or now_s >= issuer.expires_s
        or authority.certificate.strip() not in values["authority"]
    ):
        if spec.has_password and client_tls.is_certificate_optional:
            # The operator has no usable CA to issue a certificate, but the password alone is enough to log
            # in. Members reject an invalid certificate even where it is optional, so keep the old one only
            # while it is trusted and not due for renewal.
            is_valid = is_trusted and facts is not None and now_s < facts.renewal_s
            return UserTls(values | old_pair_values if is_valid else values)
        problem = (
            f"KVCluster {cluster.name} requires client certificates, and the operator doesn't have their "
            f"CA. Set spec.certificateSecretRef to a certificate for {user}"
        )
        return UserTls(values | old_pair_values, problem=problem)
    if ca_secret is not None and not has_labels(ca_secret, names.common_labels(cluster.name, "certificate")):
        # The user provided this CA, so other servers may trust it too. A certificate from it could then give
        # access to more than this cluster, which needs the consent of the Secret's owner.
        sources.require_consent(ca_secret)
    name = certificate_user_in(old_values, spec.identity)
    name = name or spec.identity.certificate_user(sources.kvuser["metadata"]["uid"] + seed)
    if spec.is_certificate_anonymous:
        name = ""
    elif facts is not None and facts.common_name == user and not can_add_user:
        name = user
    lifetime_s = ((cluster.spec.tls and cluster.spec.tls.managed) or ManagedTls()).lifetime_s
    # During a CA rotation, keep the old certificate until the operator's own is from the new CA. That happens
    # only once all members trust the new CA.
    operator_certificate = operator_secret.get("tls.crt", b"")
    awaits_ca_rotation = is_trusted and not is_issued_by(operator_certificate, authority.certificate)
    if (
        facts is None
        or facts.common_name not in (name, name and user)
        or not (awaits_ca_rotation or is_issued_by(pair.certificate, authority.certificate))
        or facts.lifetime_s > lifetime_s + 1
        # No certificate outlives its CA, so don't renew one that already expires together with the CA.
        or (now_s >= facts.renewal_s and facts.expires_s < issuer.expires_s)
    ):
        pair = issue(authority, name, now_s=now_s, lifetime_s=lifetime_s)
    return UserTls({**values, "certificate": pair.certificate, "privateKey": pair.key})
