"""The authority and the client certificate in a KVUser's Secret."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvoperator.base.certificates import KeyPair, facts_of, is_issued_by, issue
from kvoperator.base.kind import Tools
from kvoperator.clients.kube import SECRETS
from kvoperator.manifests.credentials import content_of
from kvoperator.model.tls import client_ca_secret
from kvoperator.user.cluster import UserCluster
from kvoperator.user.spec import UserSpec
from kvoperator.user.status import BlockedError, UserReason

__all__ = ["UserTls", "user_tls"]


@dataclass(frozen=True, slots=True)
class UserTls:
    values: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    names_user: bool = False
    """The certificate is known to log the user in."""
    problem: str = ""
    """Why the application needs a certificate and gets none."""


async def user_tls(
    tools: Tools, cluster: UserCluster, spec: UserSpec, before: Mapping[str, bytes]
) -> UserTls:
    """The values that the Secret should have. A certificate in ``before`` is kept until renewal is due."""
    tls = cluster.spec.tls
    if not spec.has_password and (tls is None or not tls.requires_client_certificate):
        message = (
            f"spec.login is Certificate, but KVCluster {cluster.name} doesn't ask clients for certificates"
        )
        raise BlockedError(UserReason.CERTIFICATE_MISSING, message)
    if tls is None:
        return UserTls()

    async def read(name: str, *keys: str) -> list[bytes]:
        content = content_of(await tools.kube.get(SECRETS, cluster.namespace, name))
        if missing := [key for key in keys if not content.get(key)]:
            message = f"Secret {name} does not exist, or has no {missing[0]}"
            raise BlockedError(UserReason.CERTIFICATE_MISSING, message)
        return [content[key] for key in keys]

    # Applications trust the same authorities as the operator, which is a client too.
    authorities, *of_operator = await read(tls.operator_secret, "ca.crt", "tls.crt", "tls.key")
    values = {"authority": authorities}
    if spec.certificate_source is not None:
        values["certificate"], values["privateKey"] = await read(
            spec.certificate_source, "tls.crt", "tls.key"
        )
        return UserTls(values)
    if not tls.requires_client_certificate:
        return UserTls(values)
    content = content_of(await tools.kube.get(SECRETS, cluster.namespace, client_ca_secret(cluster.name)))
    authority = KeyPair(content.get("tls.crt", b""), content.get("tls.key", b""))
    model = facts_of(KeyPair(*of_operator))
    pair = KeyPair(before.get("certificate", b""), before.get("privateKey", b""))
    is_managed = tls.managed is not None and tls.managed.issuer is None
    if not is_managed or model is None or facts_of(authority) is None:
        problem = (
            f"KVCluster {cluster.name} requires client certificates, and the operator doesn't have their "
            f"authority. Set spec.certificateSecretRef to a certificate for {spec.identity.user}"
        )
        return UserTls(values, problem=problem)
    facts, now_s = facts_of(pair), tools.clock()
    is_due = facts is None or facts.common_name != spec.identity.user or now_s >= facts.renewal_s
    if is_due or not is_issued_by(pair.certificate, authority.certificate):
        pair = issue(authority, spec.identity.user, now_s=now_s, lifetime_s=model.lifetime_s)
    return UserTls({**values, "certificate": pair.certificate, "privateKey": pair.key}, names_user=True)
