"""Reads and writes the Secrets with the CAs and certificates that the operator issues itself.

A cluster has up to two groups of Secrets, one for peers and one for clients. Each group has a CA and its leaf
certificates. The module `plan` chooses the next write, and `secrets` makes the keys for it.
"""

from collections.abc import Sequence
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import SECRETS, KubeReader, Manifest
from kvoperator.cluster.lanes.certificates.plan import (
    CertificateGroup,
    SecretState,
    Step,
    Write,
    groups_of,
    plan_certificates,
)
from kvoperator.cluster.lanes.certificates.secrets import changed_content, owners_of, state_of
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeConflictError, KubeRefusedError
from kvoperator.model import names
from kvoperator.model.conditions import ConditionType

__all__ = ["LANE"]


async def _read_secrets(
    kube: KubeReader, namespace: str, group: CertificateGroup
) -> dict[str, Manifest | None]:
    """The Secrets of a CA and its certificates, by name. A missing Secret is None."""
    wanted = (group.secret, *(leaf.secret for leaf in group.leaves))
    return {name: await kube.get(SECRETS, namespace, name) for name in wanted}


def _states_of(
    context: Context, group: CertificateGroup, secrets: dict[str, Manifest | None]
) -> dict[str, SecretState]:
    """Describe the existing Secrets for the planner, without their keys."""
    authority = secrets[group.secret]
    return {name: state_of(secret, authority, context) for name, secret in secrets.items() if secret}


async def _propose(context: Context, tools: Tools) -> Proposal[Write]:
    kube = tools.cache
    stored: dict[str, SecretState] = {}
    for group in groups_of(context):
        try:
            stored |= _states_of(context, group, await _read_secrets(kube, context.observed.namespace, group))
        except KubeRefusedError:
            if group.is_wanted:  # the cluster can do without a group that only outdated pods use
                raise
    if any(state.is_leaving for state in stored.values()):
        kube.forget_secrets(context.observed.namespace)  # or their deletion would be seen minutes later
    return plan_certificates(context, stored)


def _secret_patch(
    write: Write, secrets: dict[str, Manifest | None], context: Context, now_s: float
) -> Manifest:
    """The Secret's changed data, with its owner, its labels and `spec.commonMetadata`."""
    observed = context.observed
    data, annotations = changed_content(write, secrets, now_s)
    common = context.spec.common_metadata.patch_for((secrets[write.secret] or {}).get("metadata", {}))
    metadata = {
        "labels": {**common.get("labels", {}), **names.common_labels(observed.name, "certificate")},
        "annotations": {**common.get("annotations", {}), **annotations},
        "ownerReferences": owners_of(write.secret, context),
    }
    return {"metadata": metadata, "data": data}


async def _act(write: Write, context: Context, tools: Tools) -> Sequence[Event]:
    """Write one Secret. Return an Event if that renews a certificate or changes an existing CA."""
    observed = context.observed
    name = write.secret
    try:
        # The plan came from the cache, which may be minutes behind. Repeat it with the group's live Secrets.
        secrets = await _read_secrets(tools.kube, observed.namespace, write.group)
        replanned = plan_certificates(context, _states_of(context, write.group, secrets))
        if all(change.action != write for change in replanned.changes):
            raise KubeConflictError(f"Secret {name} or its CA has changed", code=409)
        content = _secret_patch(write, secrets, context, tools.clock())
        if write.version is None:  # the Secret doesn't exist yet
            content["metadata"] |= {"name": name, "namespace": observed.namespace}
            content |= {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls"}
            await tools.kube.create(SECRETS, observed.namespace, content)
        else:
            await tools.kube.patch(SECRETS, observed.namespace, name, content, resource_version=write.version)
    finally:
        tools.cache.forget_secrets(observed.namespace)
    if write.version is None or write.step in (Step.ADOPT, Step.TRUST):
        return []
    reason = "AuthorityChanged" if write.leaf is None else "CertificateRenewed"
    return [Event(reason=reason, message=f"Secret {name}: {write.step}")]


LANE: Final[Lane[Write]] = Lane(
    propose_live=_propose, act=_act, conditions=(ConditionType.CERTIFICATES_ISSUED,)
)
