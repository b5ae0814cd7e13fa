"""Applies the changes that `plan` wants for the readers, which are members that never vote.

A cluster without readers causes no request.
"""

from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLAIMS, PODS, SECRETS
from kvoperator.cluster.act import act_on_cluster, healthy_endpoints
from kvoperator.cluster.inspection.checks import CertificateUse, check
from kvoperator.cluster.lanes.readers.plan import Action, AddReader, Readers
from kvoperator.cluster.lanes.readers.report import Warnings, readers_condition, readers_status
from kvoperator.cluster.lanes.single_pod import Apply, Delete
from kvoperator.cluster.lanes.single_pod_requests import apply_or_delete, recent_warnings
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import START_S, Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.errors import KubeRefusedError, MemberRefusedError
from kvoperator.manifests.credentials import content_of
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.names import ANNOTATION_ADDED_AT, ANNOTATION_REFUSAL
from kvoperator.model.readers import reader_host
from kvoperator.model.status import to_timestamp

__all__ = ["LANE"]

_POLL_INTERVAL_S: Final = 2.0
"""Used while the readers aren't ready. No watch reports the member list."""
"""Used while the members refuse the first reader so that an upgrade can still be rolled back. That lasts
minutes, and each poll may cost a member a password check.
"""


async def _propose(context: Context, tools: Tools) -> Proposal[Action]:
    readers = Readers(context, await _certificate_problem(context, tools))
    if not (context.spec.readers or readers.pods or readers.workload or readers.members):
        return Proposal(sections={"readers": None})
    changes = tuple(readers.changes())
    warnings = await _warnings(readers, tools)
    condition = readers_condition(readers, warnings, work=changes[0].description if changes else "")
    is_idle = condition.status == "True" or context.mode is Mode.HIBERNATED or context.spec.is_paused
    return Proposal(
        changes=changes,
        conditions=(condition,),
        sections={"readers": readers_status(readers, warnings)},
        requeue_after_s=inf if is_idle else _POLL_INTERVAL_S,
    )


async def _certificate_problem(context: Context, tools: Tools) -> str:
    """Check that the user's own peer certificate covers the readers. It may list only the voters."""
    tls, observed = context.spec.tls, context.observed
    if not context.spec.readers or tls is None or tls.managed is not None:
        return ""
    hosts = tuple(reader_host(observed.name, observed.namespace, n) for n in range(context.spec.readers))
    use = CertificateUse(secret=tls.peer_secret, trusted_by="", usages=(), hosts=hosts)
    with suppress(KubeRefusedError):  # the operator needs only its own Secret
        files = content_of(await tools.cache.get(SECRETS, observed.namespace, use.secret))
        for finding in check([use], {use.secret: files}, context.now_s).findings:
            if finding.reason is Reason.WRONG_CERTIFICATE_NAME:
                tools.cache.forget_secrets(observed.namespace)  # the user may be correcting it
                return f"{finding.message}. Add the name *.{hosts[0].partition('.')[2]}"
    return ""


async def _warnings(readers: Readers, tools: Tools) -> Warnings:
    """What Kubernetes says about the readers that lack a pod or a volume."""
    context, workload = readers.context, readers.workload
    uids = {n: uid for n in range(readers.replicas) if (uid := await _involved_uid(readers, n, tools))}
    events = await recent_warnings(context, tools) if uids else {}
    by_ordinal = {ordinal: events[uid].message for ordinal, uid in uids.items()}
    refusal = next((text for ordinal, text in by_ordinal.items() if ordinal not in readers.pods), None)
    is_stuck = workload is not None and tools.pods.is_creation_stuck(
        workload["metadata"]["uid"], refusal, context.now_s, context.spec.progress_deadline_s
    )
    return Warnings(by_ordinal, is_creation_stuck=is_stuck)


async def _involved_uid(readers: Readers, ordinal: int, tools: Tools) -> str:
    """The uid of the object whose Events may explain why a reader doesn't start, or ""."""
    context = readers.context
    pod = readers.pods.get(ordinal)
    if pod is None:
        return readers.workload["metadata"]["uid"] if readers.workload is not None else ""
    is_unplaced = pod.waiting_reason in (None, "Unschedulable") and not pod.is_running
    if not is_unplaced or context.now_s - pod.created_s < START_S:
        return ""
    # The pod may be waiting for its volume. The scheduler doesn't say why a volume is missing.
    claim = await tools.cache.get(CLAIMS, context.observed.namespace, f"{pod.name}-data")
    return claim["metadata"]["uid"] if claim is not None else pod.uid


async def _act(action: Action, context: Context, tools: Tools) -> Sequence[Event]:
    if isinstance(action, Apply | Delete):
        await apply_or_delete(action, context, tools)
        return []
    if isinstance(action, AddReader):
        return await _add(action, context, tools)
    return await act_on_cluster(action, context, tools)


async def _add(action: AddReader, context: Context, tools: Tools) -> Sequence[Event]:
    """Add the reader. A refusal goes into an annotation of its pod, from which later passes report it."""
    observed = context.observed
    refusal = ""
    events = []
    members = await tools.connect(observed.namespace, context.spec)
    try:
        member_id = await members.add_reader(healthy_endpoints(context), action.peer_url)
        events = [Event(reason="ReaderAdded", message=f"added {action.pod_name} ({member_id:x}) as a reader")]
    except MemberRefusedError as error:
        refusal = str(error)
    old_refusal = observed.readers.refusals.get(action.pod_name, "")
    annotations = {ANNOTATION_REFUSAL: refusal or None} if refusal != old_refusal else {}
    (pod,) = (reader for reader in observed.readers.pods.values() if reader.name == action.pod_name)
    # If the pod had to wait to be added, its deadline for catching up counts from now.
    if not refusal and context.now_s - pod.created_s >= START_S:
        annotations[ANNOTATION_ADDED_AT] = to_timestamp(context.now_s)
    if annotations:
        patch = {"metadata": {"annotations": annotations}}
        await tools.cache.patch(PODS, observed.namespace, action.pod_name, patch, uid=action.pod_uid)
    return events


LANE: Final[Lane[Action]] = Lane(propose_live=_propose, act=_act, conditions=(ConditionType.READERS_READY,))
