"""Founding (bootstrapping) a cluster. Only the first member, the founder, can do that, and only once."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from kvoperator.cluster.plan.decision import REQUEUE_ACTED_S, START_S, Context, Decision, act, wait
from kvoperator.cluster.plan.facts.beginning import is_restoring
from kvoperator.cluster.plan.facts.claims import Content, with_content
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.past import former_id, initial_state
from kvoperator.cluster.plan.modes.restore_request import report_lost_volumes
from kvoperator.cluster.plan.modes.storage.resize import (
    replace_template,
    resize_volumes,
)
from kvoperator.cluster.plan.remedies import by_deleting, by_patch, fresh_start
from kvoperator.cluster.plan.steps.marks import label_pods
from kvoperator.cluster.plan.steps.volumes import delete_volumes
from kvoperator.manifests.workload import STATE_NEW
from kvoperator.model.actions import DeletePod
from kvoperator.model.advice import Remedy
from kvoperator.model.causes import means_missing_class
from kvoperator.model.conditions import Reason

__all__ = [
    "apply_spec_corrections",
    "discard_unused_claims",
    "is_founder_unresponsive",
    "last_known_members",
    "record_cluster_id",
    "wait_for_cluster_id",
    "wait_for_restore",
]


def last_known_members(context: Context) -> Mapping[int, int | None]:
    """The members in the last status, by ordinal, and those that answer, because the status may be outdated.

    If the status was lost, the annotations on the claims name them.
    """
    status, answers = context.observed.status, context.observed.statuses
    answering_ids = {
        n: answer.member_id for n, answer in answers.items() if answer.cluster_id == status.cluster_id
    }
    known_ids = {**status.member_ids, **answering_ids}
    ids_on_claims = {
        claim.ordinal: claim.member_id for claim in context.own_claims if claim.member_id is not None
    }
    if status.member_ids or not ids_on_claims:
        return known_ids
    if (operation := status.operation) and ids_on_claims == {operation.ordinal: operation.member_id}:
        return ids_on_claims  # a copy that has just been detached
    # Some volumes may be lost, so the annotated claims alone don't tell how many members make a quorum.
    count = max(context.spec.replicas, max(ids_on_claims) + 1)
    return {ordinal: ids_on_claims.get(ordinal) for ordinal in range(count)}


def record_cluster_id(context: Context) -> Decision | None:
    """Record the cluster ID in status as soon as the members report it."""
    if context.observed.status.cluster_id is not None:
        return None
    view = context.view
    founder = view.by_ordinal.get(0)
    membership = view.membership
    if membership is not None and (context.mode is not Mode.FOUNDING or (founder and founder.has_started)):
        return Decision(
            reason=Reason.BOOTSTRAPPING,
            message=f"cluster {membership.cluster_id:x} was bootstrapped",
            cluster_id=membership.cluster_id,
            requeue_after_s=REQUEUE_ACTED_S,
        )
    ids_on_claims = {claim.cluster_id for claim in context.own_claims if claim.cluster_id is not None}
    cluster_ids = ids_on_claims or {status.cluster_id for status in context.observed.statuses.values()}
    if membership is None and len(cluster_ids) == 1:
        # The status was lost. Perhaps the quorum was lost too, and then the members can't list each other.
        return Decision(
            reason=Reason.BOOTSTRAPPING,
            message="the volumes hold the data of a cluster",
            cluster_id=cluster_ids.pop(),
            requeue_after_s=REQUEUE_ACTED_S,
        )
    return None


def wait_for_cluster_id(context: Context) -> Decision | None:
    if (recording := record_cluster_id(context)) or context.observed.status.cluster_id is not None:
        return recording
    # Adopted volumes may all be empty. Then no member may found a cluster, and none ever answers.
    lost = report_lost_volumes(context) if context.mode is Mode.SERVING else None
    return lost or _wait_for_founder(context)


def is_founder_unresponsive(context: Context) -> bool:
    """Whether the first member has run for long enough, but has never answered."""
    pod = context.observed.pod(0)
    if pod is None or context.observed.status.cluster_id is not None or context.view.membership is not None:
        return False
    return pod.is_running and context.now_s - max(pod.created_s, pod.started_s) > START_S


def _wait_for_founder(context: Context) -> Decision:
    observed = context.observed
    pod = context.observed.pod(0)
    default = "not created yet" if pod is None else "starting"
    if is_founder_unresponsive(context):
        default = "it runs, but doesn't answer the operator"
        if not observed.unresolved:
            logs = f"kubectl logs {context.pod_name(0)} -n {observed.namespace}"
            default += f". Check the NetworkPolicies, and its log: {logs}"
    state = observed.obstacle(0) or observed.member_problem or default
    reason = Reason.RESTORING if is_restoring(context.spec, observed) else Reason.BOOTSTRAPPING
    return wait(f"waiting for the first member: {state}", *_volume_remedies(context), reason=reason)


def _volume_remedies(context: Context) -> Iterator[Remedy]:
    observed = context.observed
    claim = context.observed.claim(0)
    if claim is None or context.mode is not Mode.FOUNDING or not observed.obstacle(0):
        return
    _, outcome = fresh_start(context.spec)
    if context.volume(claim).content is Content.NOTHING and means_missing_class(claim.warning):
        purpose = "Create the class, or name one that `kubectl get storageclass` lists"
        yield by_patch(observed, purpose, {"storage": {"storageClassName": "<class>"}}, outcome)
    elif (
        context.spec.storage_class not in (None, claim.storage_class)
        and not context.storage.is_template_outdated
    ):
        purpose = "Its volume has another class than the spec. If it has no data that you need"
        yield by_deleting(observed, purpose, f"pvc/{claim.name} pod/{context.pod_name(0)}", outcome)


def discard_unused_claims(context: Context) -> Decision | None:
    """Before a StatefulSet is made, delete claims that never got a volume.

    They were made from an earlier spec.
    """
    observed = context.observed
    why = "it never got a volume, and is recreated from the spec"
    unused_claims = with_content(Content.NOTHING, observed.claims, observed)
    others = (context.volume(claim) for claim in observed.claims if claim not in unused_claims)
    if observed.workload or former_id(observed) or not all(volume.is_fresh for volume in others):
        return None
    for claim in unused_claims:
        if (pod := observed.pod(claim.ordinal)) is not None and not pod.is_terminating:
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
    return delete_volumes(context, unused_claims, why, Reason.BOOTSTRAPPING)


def apply_spec_corrections(context: Context) -> Decision | None:
    """Apply edits of the spec to a founder that doesn't serve yet. No client has used it, so that is safe."""
    observed = context.observed
    pod = context.observed.pod(0)
    # Changing the claim template means deleting and recreating the StatefulSet. Without the StatefulSet,
    # `initial_state` may conclude from the claims that the cluster already exists, and no member could
    # bootstrap it any more. Change nothing in that case.
    if context.view.membership is not None or initial_state(replace(observed, workload=None)) != STATE_NEW:
        return None
    if pod and is_founder_unresponsive(context) and context.is_outdated(pod) and not pod.is_terminating:
        why = "its spec is outdated, and its member doesn't answer"
        return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
    if context.storage.is_template_outdated and _may_be_edited(context):
        return label_pods(context) or replace_template(context)
    return resize_volumes(context)


def _may_be_edited(context: Context) -> bool:
    """Whether an edit of the spec is the likely reason that the claim template is outdated.

    The other possible reason is an admission policy that rewrites the storage class of every new StatefulSet,
    and recreating the StatefulSet wouldn't fix that. So wait until Kubernetes reports a warning, or the
    volume has had START_S to be provisioned.
    """
    observed, workload = context.observed, context.observed.workload
    if workload is None or observed.generation == 1:
        return False
    is_refused = bool(workload.warning) or any(claim.warning for claim in observed.claims)
    return is_refused or context.now_s - workload.created_s >= START_S


def wait_for_restore(context: Context) -> Decision | None:
    """Don't found a cluster from a snapshot until the snapshot is complete."""
    source = context.observed.snapshot_source
    if source is None or source.is_ready:
        return None
    if context.view.membership is not None:
        # The first member has restored the snapshot and serves, so nothing needs the KVSnapshot any more.
        return wait_for_cluster_id(context)
    return wait(source.reason, reason=Reason.RESTORING)
