"""The actions on a cluster. A lane takes at most one in a pass, and each can be repeated after a crash.

`needs_recheck` says which actions could do harm if the plan is out of date. Before such an action, the
operator observes and plans a second time, and confirms its Lease. It acts only if both plans agree.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import assert_never

from kvoperator.model.observed import ChildKind, MemberId

__all__ = [
    "Action",
    "AddLearner",
    "ApplyChild",
    "BriefAction",
    "ConsumeAnnotation",
    "CreateJob",
    "CreateSnapshot",
    "DeleteClaim",
    "DeleteObject",
    "DeletePod",
    "KubeAction",
    "MembershipChange",
    "MoveLeader",
    "PatchClaim",
    "PatchPod",
    "PromoteMember",
    "RemoveMember",
    "ResizeClaim",
    "ScaleWorkload",
    "StepAside",
    "UpdateMember",
    "describe",
    "needs_recheck",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyChild:
    """Create or update an object with server-side apply, unless it has changed since it was observed."""

    kind: ChildKind
    manifest: Mapping[str, object]
    why: str
    resource_version: str | None = None
    """None if the object doesn't exist."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScaleWorkload:
    """Apply the StatefulSet with a different number of pods, unless it has changed since it was observed."""

    manifest: Mapping[str, object]
    resource_version: str
    before: int
    replicas: int
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteObject:
    """Delete an object that the operator applies as a whole."""

    kind: str
    """The object's kind in Kubernetes."""
    name: str
    uid: str
    keeps_dependents: bool = False
    """Keep the pods of a deleted StatefulSet running. The next StatefulSet takes them over."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PatchPod:
    name: str
    uid: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    is_owned_by_cluster: bool | None = None
    """True adds the KVCluster to the pod's owners, False removes it, and None changes nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PatchClaim:
    name: str
    uid: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    adopted_from: str = ""
    """The former cluster whose volume is taken over: its ID, or the uid of its KVCluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletePod:
    name: str
    uid: str
    why: str
    is_forced: bool = False
    """Don't wait for the kubelet. Only for a pod that can't stop, and whose member was removed or given up.

    Its process can't harm the data, even if it runs again. The members refuse its ID, no Service or DNS name
    leads to it, and its successor gets another volume. If it is the survivor of a recovery, the lock on its
    data directory keeps a second process out.
    """
    has_clients: bool = True
    """If False, the pod gets no grace period for its clients to leave."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteClaim:
    name: str
    uid: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeClaim:
    name: str
    uid: str
    size: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AddLearner:
    ordinal: int
    peer_url: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteMember:
    member_id: MemberId
    pod_name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveMember:
    member_id: MemberId
    pod_name: str
    why: str
    is_wanted: bool = False
    """The user asked for it. Otherwise something is wrong with this member."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateMember:
    """Give a member the peer URL of its pod."""

    member_id: MemberId
    pod_name: str
    before: tuple[str, ...]
    peer_url: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveLeader:
    from_name: str
    target_id: MemberId
    target_name: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StepAside:
    """Tell a member that can't serve that others do, so that it sends its clients away."""

    pod_name: str
    ordinal: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumeAnnotation:
    """Remove a user's one-time request from the KVCluster."""

    name: str
    value: str | None
    """None if the annotation was removed when the request was accepted."""
    refusal: str = ""
    """Message to the user if the request is refused; empty if it is accepted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateSnapshot:
    """Create a KVSnapshot of the cluster. It has no owner, so it outlives the cluster."""

    name: str
    target: Mapping[str, object]
    metadata: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateJob:
    manifest: Mapping[str, object]
    why: str


BriefAction = ApplyChild | PatchPod | PatchClaim
"""Short steps that often come in a series.

Each carries the object's resourceVersion or uid, so that the API server rejects it if the object was
replaced.
"""

MembershipChange = AddLearner | PromoteMember | RemoveMember | UpdateMember | MoveLeader
"""Actions that are sent to the healthy members."""

KubeAction = (
    ApplyChild
    | ScaleWorkload
    | DeleteObject
    | PatchPod
    | PatchClaim
    | DeletePod
    | DeleteClaim
    | ResizeClaim
    | ConsumeAnnotation
    | CreateJob
    | CreateSnapshot
)

Action = KubeAction | MembershipChange | StepAside


def needs_recheck(action: Action) -> bool:
    match action:
        case ApplyChild():
            # Two objects are unsafe to apply from a stale cache. Creating the StatefulSet bootstraps a new
            # cluster if there seem to be no volumes. Applying the client Service too early sends clients to a
            # pod that could still bootstrap a new cluster. Both decisions need the current volumes, pods and
            # status.
            is_new = action.resource_version is None
            return action.kind is ChildKind.CLIENT_SERVICE or (
                is_new and action.kind is ChildKind.STATEFUL_SET
            )
        case DeletePod() | DeleteClaim() | RemoveMember() | DeleteObject() | PromoteMember():
            return True
        case ScaleWorkload():
            return action.replicas < action.before
        case PatchPod() | PatchClaim() | ResizeClaim() | ConsumeAnnotation():
            return False  # the API server refuses them if the object was replaced
        case AddLearner() | UpdateMember() | MoveLeader() | StepAside() | CreateJob() | CreateSnapshot():
            return False  # they take no vote and no data away
        case _:
            assert_never(action)


def describe(action: Action) -> str:
    """One short sentence for logs."""
    match action:
        case ApplyChild():
            return f"apply {action.kind}: {action.why}"
        case ScaleWorkload():
            return f"set StatefulSet replicas {action.before} -> {action.replicas}: {action.why}"
        case DeleteObject():
            return (
                f"delete {action.kind} {action.name}{' but keep its pods' if action.keeps_dependents else ''}"
            )
        case PatchPod():
            return f"patch pod {action.name}"
        case PatchClaim():
            return f"patch PVC {action.name}"
        case DeletePod():
            return f"delete pod {action.name}: {action.why}"
        case DeleteClaim():
            return f"delete PVC {action.name}: {action.why}"
        case ResizeClaim():
            return f"grow PVC {action.name} to {action.size}"
        case AddLearner():
            return f"add learner {action.peer_url}"
        case PromoteMember():
            return f"promote {action.pod_name} ({action.member_id:x})"
        case RemoveMember():
            return f"remove member {action.pod_name} ({action.member_id:x}): {action.why}"
        case UpdateMember():
            return f"set peer URL of {action.pod_name} ({action.member_id:x}) to {action.peer_url}"
        case MoveLeader():
            return f"move leadership from {action.from_name} to {action.target_name}: {action.why}"
        case StepAside():
            return f"disconnect the clients of {action.pod_name}"
        case CreateJob():
            return f"create a Job: {action.why}"
        case CreateSnapshot():
            return f"create KVSnapshot {action.name}"
        case ConsumeAnnotation():
            return action.refusal or f"remove annotation {action.name}={action.value}"
