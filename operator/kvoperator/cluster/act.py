"""Carries out one action that the planner has chosen.

Every action is safe to retry: if its effect is already there, it succeeds or gets a conflict from the API
server. Objects are written with server-side apply, created under a fixed name, or patched or deleted by uid.
Members are looked up by ID in a fresh member list.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import assert_never

from kvoperator.base.accounts import open_accounts
from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLAIMS, CLUSTERS, JOBS, PODS, SNAPSHOTS, KubeApi, Manifest, resource_of
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.errors import KubeConflictError, KubeNotFoundError
from kvoperator.model.actions import (
    Action,
    AddLearner,
    ApplyChild,
    ConsumeAnnotation,
    CreateJob,
    CreateSnapshot,
    DeleteClaim,
    DeleteObject,
    DeletePod,
    KubeAction,
    MembershipChange,
    MoveLeader,
    PatchClaim,
    PatchPod,
    PromoteMember,
    RemoveMember,
    ResizeClaim,
    ScaleWorkload,
    StepAside,
    UpdateMember,
)
from kvoperator.model.names import ANNOTATION_ANSWERED, client_url
from kvoperator.model.observed import Observed

__all__ = ["act", "act_on_cluster", "answer_event", "cluster_accounts", "healthy_endpoints"]


async def act_on_cluster(action: Action, context: Context, tools: Tools) -> Sequence[Event]:
    """`act` on the cluster for which the action was planned."""
    # Connect to the members only for their own actions. Connecting needs their Secrets, and all other
    # actions must work even if those are missing.
    if isinstance(action, MembershipChange):
        return [await _change_membership(action, context, tools)]
    if isinstance(action, StepAside):
        name, namespace = context.observed.name, context.observed.namespace
        members = await tools.connect(namespace, context.spec)
        await members.step_aside(client_url(name, namespace, action.ordinal, has_tls=context.spec.has_tls))
        return []
    if isinstance(action, CreateSnapshot):
        action = replace(action, metadata=context.spec.common_metadata.added_to({}))
    events = await act(action, context.observed, tools.cache)
    # A new cluster gets a single Bootstrapping Event instead of a Created Event for each object.
    return [] if context.mode is Mode.FOUNDING and isinstance(action, ApplyChild) else events


def healthy_endpoints(context: Context, besides: int | None = None) -> tuple[str, ...]:
    """Client URLs of the healthy voters, which know the leader and are up to date."""
    observed, view = context.observed, context.view
    return tuple(
        client_url(observed.name, observed.namespace, ordinal, has_tls=context.spec.has_tls)
        for ordinal, member in view.by_ordinal.items()
        if not member.is_learner and member.id in view.healthy_ids - {besides}
    )


async def cluster_accounts(
    context: Context, tools: Tools, *, logs_in: bool = True
) -> AbstractAsyncContextManager[AccountsApi]:
    endpoints = healthy_endpoints(context)
    return await open_accounts(tools, context.observed.namespace, context.spec, endpoints, logs_in=logs_in)


async def act(action: KubeAction, target: Observed, kube: KubeApi) -> Sequence[Event]:
    """Carry out the action; return the Events to post.

    Raises:
        KubeError: the API server did not carry it out.
    """
    namespace = target.namespace
    match action:
        case ApplyChild():
            await kube.apply(dict(action.manifest), resource_version=action.resource_version)
            if action.why == "missing":
                return [Event(reason="Created", message=f"created {action.kind}")]
            return []
        case ScaleWorkload():
            await kube.apply(dict(action.manifest), resource_version=action.resource_version)
            return [
                Event(
                    reason="PodsScaled",
                    message=f"StatefulSet replicas {action.before} -> {action.replicas}: {action.why}",
                )
            ]
        case DeleteObject():
            resource = resource_of({"kind": action.kind})
            keeps_dependents = action.keeps_dependents
            await kube.delete(
                resource, namespace, action.name, uid=action.uid, keeps_dependents=keeps_dependents
            )
            return []
        case PatchPod():
            await _patch_pod(action, target, kube)
            return []
        case PatchClaim():
            metadata = {"labels": dict(action.labels), "annotations": dict(action.annotations)}
            await kube.patch(CLAIMS, namespace, action.name, {"metadata": metadata}, uid=action.uid)
            if action.adopted_from:
                message = f"took over PVC {action.name} of the former cluster {action.adopted_from}"
                return [Event(reason="VolumeAdopted", message=message)]
            return []
        case DeletePod():
            # None is the pod's own grace period. 1 is the shortest that doesn't force the deletion.
            grace_s = 0 if action.is_forced else None if action.has_clients else 1
            await kube.delete(PODS, namespace, action.name, uid=action.uid, grace_s=grace_s)
            return [Event(reason="PodDeleted", message=f"deleted pod {action.name}: {action.why}")]
        case DeleteClaim():
            await kube.delete(CLAIMS, namespace, action.name, uid=action.uid)
            return [Event(reason="VolumeDeleted", message=f"deleted PVC {action.name}: {action.why}")]
        case ResizeClaim():
            patch = {"spec": {"resources": {"requests": {"storage": action.size}}}}
            await kube.patch(CLAIMS, namespace, action.name, patch, uid=action.uid)
            return [Event(reason="VolumeResized", message=f"resizing PVC {action.name} to {action.size}")]
        case CreateJob():
            await kube.create(JOBS, namespace, dict(action.manifest))
            return [Event(reason="Created", message=action.why)]
        case CreateSnapshot():
            snapshot = {
                "apiVersion": SNAPSHOTS.api_version,
                "kind": SNAPSHOTS.kind,
                "metadata": {**action.metadata, "name": action.name, "namespace": namespace},
                "spec": {"clusterRef": {"name": target.name}, "target": dict(action.target)},
            }
            await kube.create(SNAPSHOTS, namespace, snapshot)
            return [Event(reason="SnapshotRequested", message=f"created KVSnapshot {action.name}")]
        case ConsumeAnnotation():
            await _remove_annotation(action, target, kube)
            return [answer_event(action)]
        case _:
            assert_never(action)


def answer_event(action: ConsumeAnnotation) -> Event:
    if not action.refusal:
        return Event(reason="RequestAccepted", message=f"{action.name}={action.value} is accepted")
    request = {action.name: action.value or ""}
    return Event(reason="RequestRefused", message=action.refusal, is_warning=True, annotations=request)


async def _patch_pod(action: PatchPod, target: Observed, kube: KubeApi) -> None:
    """Patch labels and annotations. ``action.is_owned_by_cluster`` also sets or removes the owner."""
    metadata: Manifest = {"labels": dict(action.labels), "annotations": dict(action.annotations)}
    version = None
    if action.is_owned_by_cluster is not None and (
        pod := await kube.get(PODS, target.namespace, action.name)
    ):
        # A patch replaces the whole list of owners, so the pod must not have changed.
        version = pod["metadata"]["resourceVersion"]
        owners = [
            owner for owner in pod["metadata"].get("ownerReferences") or () if owner["kind"] != CLUSTERS.kind
        ]
        if action.is_owned_by_cluster:
            kind = {"apiVersion": CLUSTERS.api_version, "kind": CLUSTERS.kind}
            owners.append({**kind, "name": target.name, "uid": target.uid})
        metadata["ownerReferences"] = owners
    patch = {"metadata": metadata}
    await kube.patch(PODS, target.namespace, action.name, patch, uid=action.uid, resource_version=version)


async def _change_membership(action: MembershipChange, context: Context, tools: Tools) -> Event:
    """Raises MemberError if the members did not carry it out. MemberNotReadyError means "ask again"."""
    members = await tools.connect(context.observed.namespace, context.spec)
    endpoints = healthy_endpoints(context)
    match action:
        case AddLearner():
            member_id = await members.add_learner(endpoints, action.peer_url)
            name = context.pod_name(action.ordinal)
            return Event(reason="MemberAdded", message=f"added {name} ({member_id:x}) as a learner")
        case PromoteMember():
            await members.promote(endpoints, action.member_id)
            return Event(
                reason="MemberPromoted",
                message=f"promoted {action.pod_name} ({action.member_id:x}) to voter",
            )
        case RemoveMember():
            # Ask the other members, because the removed member disconnects its clients.
            await members.remove(healthy_endpoints(context, besides=action.member_id), action.member_id)
            return Event(
                reason="MemberRemoved",
                message=f"removed {action.pod_name} ({action.member_id:x}): {action.why}",
                is_warning=not action.is_wanted,
            )
        case UpdateMember():
            await members.update(endpoints, action.member_id, action.peer_url)
            return Event(
                reason="PeerURLCorrected",
                message=f"changed the peer URL of {action.pod_name} ({action.member_id:x}) from "
                f"{', '.join(action.before)} to {action.peer_url}, its pod's address",
            )
        case MoveLeader():
            await members.move_leader(endpoints, action.target_id)
            return Event(
                reason="LeaderMoved",
                message=f"moved leadership from {action.from_name} to {action.target_name}: {action.why}",
            )


async def _remove_annotation(action: ConsumeAnnotation, target: Observed, kube: KubeApi) -> None:
    """Remove the annotation and record it, unless the user has changed it in the meantime."""
    if action.value is None:
        return
    live = await kube.get(CLUSTERS, target.namespace, target.name)
    if live is None or live["metadata"]["uid"] != target.uid:
        raise KubeNotFoundError(f"KVCluster {target.name} is gone", code=404)
    metadata = live["metadata"]
    present = metadata.get("annotations") or {}
    if action.name not in present or present[action.name] != target.annotations.get(action.name):
        raise KubeConflictError(f"annotation {action.name} has changed", code=409)
    answers = target.requests.with_answers([action.name]).encode()
    await kube.patch(
        CLUSTERS,
        target.namespace,
        target.name,
        {"metadata": {"annotations": {action.name: None, ANNOTATION_ANSWERED: answers}}},
        resource_version=metadata["resourceVersion"],
    )
