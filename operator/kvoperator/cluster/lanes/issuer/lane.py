"""Reads and writes a cluster's cert-manager Certificates. The module `plan` decides on the changes.

A cluster that never had an issuer causes no request.

Consent is the administrator's permission for a namespace to use an issuer.
"""

from collections.abc import Sequence
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import SECRETS, KubeReader, ResourceType
from kvoperator.cluster.lanes.issuer.plan import (
    Action,
    Delete,
    IssuerObjects,
    is_ready,
    plan_issuer,
    refuse_issuer,
    with_consent_warning,
)
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeError, KubeRefusedError
from kvoperator.manifests.issuer import API_VERSION
from kvoperator.model import names
from kvoperator.model.conditions import ConditionType
from kvoperator.model.tls import is_managed_secret

__all__ = ["CERTIFICATES", "LANE"]

CERTIFICATES: Final = ResourceType(API_VERSION, "certificates", "Certificate")
_REQUESTS: Final = ResourceType(API_VERSION, "certificaterequests", "CertificateRequest")


async def _propose(context: Context, tools: Tools) -> Proposal[Action]:
    observed, tls = context.observed, context.spec.tls
    wanted_names: Sequence[str] = ()
    problem = ""
    if tls is not None and tls.managed is not None and tls.managed.issuer is not None:
        wanted_names = (tls.peer_secret, tls.client_secret, tls.operator_secret)
        problem = tools.consent.issuer_problem(observed.namespace, tls.managed.issuer)
    if not wanted_names and all(
        condition.type != ConditionType.ISSUER_READY for condition in observed.status.conditions
    ):
        return Proposal()
    try:
        existing = await _read(tools.kube, observed.namespace, observed.name, wanted_names)
    except KubeRefusedError as error:
        existing = IssuerObjects(refusal=str(error))
    except KubeError as error:
        if error.code != 404:
            raise
        existing = IssuerObjects(is_installed=False)
    if problem and tools.consent.is_enforced:
        return refuse_issuer(context, existing, problem)
    return with_consent_warning(context, plan_issuer(context, existing), problem)


async def _read(kube: KubeReader, namespace: str, cluster: str, wanted_names: Sequence[str]) -> IssuerObjects:
    labels = names.common_labels(cluster, "certificate")
    listed = await kube.list(CERTIFICATES, namespace, labels=labels)
    own_certificates = {obj["metadata"]["name"]: obj for obj in listed}
    certificates = {}
    secrets = {}
    for name in wanted_names:
        if certificate := own_certificates.get(name) or await kube.get(CERTIFICATES, namespace, name):
            certificates[name] = certificate
        elif secret := await kube.get(SECRETS, namespace, name):
            secrets[name] = secret
    are_ready = all(map(is_ready, certificates.values()))
    requests = [] if are_ready else await kube.list(_REQUESTS, namespace, labels=labels)
    former = {
        name: obj
        for name, obj in own_certificates.items()
        if name not in wanted_names and is_managed_secret(name, cluster)
    }
    return IssuerObjects(certificates=certificates, secrets=secrets, requests=requests, former=former)


async def _act(action: Action, context: Context, tools: Tools) -> Sequence[Event]:
    namespace = context.observed.namespace
    if isinstance(action, Delete):
        await tools.kube.delete(CERTIFICATES, namespace, action.name, uid=action.uid)
    else:
        await tools.kube.apply(action.manifest, resource_version=action.version)
    tools.cache.forget_secrets(namespace)
    return []


LANE: Final[Lane[Action]] = Lane(
    propose_live=_propose, act=_act, conditions=(ConditionType.ISSUER_READY, ConditionType.ISSUER_ALLOWED)
)
