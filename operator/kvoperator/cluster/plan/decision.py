"""The input and the result of a planner rule.

In each reconcile pass, the planner calls its rules in order with a `Context`. The first rule that returns a
`Decision` determines the next step.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, StrEnum
from typing import Final

from kvoperator.cluster.plan.changes import Attempts, change_of
from kvoperator.cluster.plan.facts.claims import Volume, classify, own_claims, used_claims
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.manifests.metadata import Manifest
from kvoperator.model import names
from kvoperator.model.actions import Action
from kvoperator.model.advice import Advice, Diagnosis, Remedy, advise
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason, condition
from kvoperator.model.observed import ClusterId, Observed, ObservedClaim, ObservedPod
from kvoperator.model.pod_life import REPEATS
from kvoperator.model.spec import EffectiveSpec
from kvoperator.model.status import Images, Operation, OperationType, Step, from_timestamp
from kvoperator.model.storage import StorageGoal
from kvoperator.model.upgrade import Upgrade

__all__ = [
    "KEEP",
    "REQUEUE_ACTED_S",
    "REQUEUE_IDLE_S",
    "REQUEUE_STARTING_S",
    "REQUEUE_WAITING_S",
    "START_S",
    "Context",
    "Decision",
    "MemberGoal",
    "act",
    "continue_operation",
    "wait",
]


REQUEUE_ACTED_S: Final = 0.02
"""Delay after an action, to take the next step at once. The cache already has the operator's own changes."""
REQUEUE_WAITING_S: Final = 1.0
"""Delay while waiting for something that no watch reports, such as a learner catching up."""
REQUEUE_STARTING_S: Final = 0.2
"""Delay while a new pod starts, because its member will answer soon."""
REQUEUE_IDLE_S: Final = 15.0
"""Delay when there is nothing to do. A change to the cluster's objects starts a pass earlier."""


START_S: Final = 60.0
"""Members normally start and elect a leader within this time, once their pods have all that they need."""


class _Keep(Enum):
    KEEP = "keep"


KEEP: Final = _Keep.KEEP
"""Leaves the operation or the upgrade in the status unchanged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberGoal:
    """What the rules for scaling and replacing aim for. Volumes and members are given by their ordinals."""

    count: int
    why: str
    can_start_ahead: bool
    """Pods that start now get the right volumes."""
    unusable_volumes: Mapping[int, str]
    """Why no new member may start on a volume."""
    temporary_volume: int | None
    """It is deleted after its member, whatever `retention.whenScaled` says."""
    notes: Mapping[int, str]
    """What messages add to a learner's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """Everything that the planners know about one cluster in one pass."""

    spec: EffectiveSpec
    observed: Observed
    view: ClusterView
    mode: Mode
    storage: StorageGoal
    wanted_members: MemberGoal
    images: Images
    now_s: float
    wanted_hash: str
    """The hash of the pod template. A pod with another hash is outdated."""
    wanted_workload: Manifest
    """The StatefulSet as it should be, with its current number of pods."""
    initial_state: str
    """The value of --initial-cluster-state for new pods."""
    attempts: Attempts
    """The recent attempts to change the voters, their pods and their volumes."""

    @property
    def upgrade(self) -> Upgrade | None:
        return self.spec.current_upgrade

    def is_backing_off(self, action: Action) -> bool:
        """Whether the action was just refused, or had no effect. A rule that can do without it skips it."""
        return self.attempts.is_backing_off(change_of(action, self.observed), self.now_s)

    @property
    def operation(self) -> Operation | None:
        return self.observed.status.operation

    @property
    def unavailable_s(self) -> float:
        """Seconds since the condition Available was last True; 0 while it is."""
        return self.unmet_for_s(ConditionType.AVAILABLE)

    def unmet_for_s(self, kind: str) -> float:
        """For how many seconds the condition has been False or Unknown; 0 if it is True or missing."""
        last = self.observed.status.condition(kind)
        if last is None or last.status == ConditionStatus.TRUE:
            return 0.0
        return self.now_s - from_timestamp(last.last_transition)

    def is_on_its_way(self, ordinal: int) -> bool:
        """Whether the member's pod is stopping or starting normally, or has only just begun to run."""
        pod, workload = self.observed.pod(ordinal), self.observed.workload
        if pod is None:
            return workload is None or not workload.is_stuck
        if pod.is_stuck or pod.is_node_lost:
            return False
        if pod.is_terminating or not pod.is_running:
            return True
        return pod.restarts < REPEATS and self.now_s - max(pod.created_s, pod.started_s) < START_S

    def condition(
        self,
        kind: StrEnum,
        status: ConditionStatus | bool,
        reason: str,
        message: str,
        remedies: tuple[Remedy, ...] = (),
    ) -> Condition:
        return condition(kind, status, reason, message, remedies, generation=self.observed.generation)

    def is_outdated(self, pod: ObservedPod) -> bool:
        """Whether the pod needs a restart: for changed settings, or to clean up after a restore."""
        workload = self.observed.workload
        restarted_at = workload.restarted_at if workload is not None else None
        # After a restore, the pod must unmount the backup's volume. Most volumes can be mounted on one node
        # only, and the next snapshot may run on another node. A new cluster gets its ID when its restore is
        # over, but an existing one has an ID all along.
        is_restoring = self.observed.status.cluster_id is None or self.observed.active_restore is not None
        keeps_backup = pod.has_backup_access and not is_restoring
        return (
            pod.spec_hash != self.wanted_hash or restarted_at not in (None, pod.restarted_at) or keeps_backup
        )

    @property
    def own_claims(self) -> tuple[ObservedClaim, ...]:
        """The volume claims that belong to this KVCluster, and not to an earlier one of the same name."""
        return own_claims(self.observed)

    @property
    def used_claims(self) -> list[ObservedClaim]:
        return used_claims(self.spec, self.observed)

    def volume(self, claim: ObservedClaim) -> Volume:
        return classify(claim, self.observed)

    def pod_name(self, ordinal: int) -> str:
        return names.pod_name(self.observed.name, ordinal)

    def peer_url(self, ordinal: int) -> str:
        transport = self.spec.transport
        pod = self.observed.pod(ordinal)
        member = self.view.by_ordinal.get(ordinal)
        is_joining = member is None or not member.has_started
        if is_joining and pod is not None and pod.transport is not None and pod.transport.peer.serves_both:
            # While TLS is switched on or off, a pod may serve peers both ways. A joining member looks for the
            # URL from its own flags in the member list, so use the pod's scheme rather than the spec's.
            transport = pod.transport
        observed = self.observed
        return names.peer_url(observed.name, observed.namespace, ordinal, has_tls=transport.has_peer_tls)


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """One action, or a reason to wait. The planner skips the remaining rules."""

    reason: Reason
    message: str
    action: Action | None = None
    operation: Operation | _Keep | None = KEEP
    upgrade: Upgrade | _Keep | None = KEEP
    cluster_id: ClusterId | None = None
    """Cluster ID to record in the status. Such a decision has no action."""
    requeue_after_s: float = REQUEUE_WAITING_S
    remedies: tuple[Remedy, ...] = ()
    advice: Advice | None = None
    lets_other_lanes_act: bool = False
    """The other lanes (certificates, Services and so on) may act, even if this decision comes from a rule
    that otherwise stops them all."""

    @property
    def diagnosis(self) -> Diagnosis:
        return Diagnosis(self.reason, self.message, self.remedies)


def act(
    action: Action,
    message: str,
    *,
    reason: Reason = Reason.RECONCILING,
    operation: Operation | _Keep | None = KEEP,
) -> Decision:
    return Decision(
        reason=reason,
        message=message,
        action=action,
        operation=operation,
        requeue_after_s=REQUEUE_ACTED_S,
    )


def wait(
    message: str,
    *remedies: Remedy,
    reason: Reason = Reason.RECONCILING,
    operation: Operation | _Keep | None = KEEP,
) -> Decision:
    message = advise(reason, message, *remedies).message
    return Decision(reason=reason, message=message, remedies=remedies, operation=operation)


def continue_operation(
    context: Context,
    operation_type: OperationType,
    ordinal: int,
    step: Step,
    *,
    member_id: int | None = None,
    message: str = "",
) -> Operation:
    """Move the current operation to ``step``, or start a new operation if the current one is a different one.

    Each step has its own deadline, so slow provisioning doesn't shorten the time for catching up.
    """
    now_s = int(context.now_s)
    deadline_s = now_s + context.spec.progress_deadline_s
    current = context.operation
    if current is None or current.type is not operation_type or current.ordinal != ordinal:
        return Operation(
            type=operation_type,
            ordinal=ordinal,
            step=step,
            started_s=now_s,
            deadline_s=deadline_s,
            member_id=member_id,
            message=message,
        )
    return replace(
        current,
        step=step,
        deadline_s=current.deadline_s if current.step is step else deadline_s,
        member_id=member_id if member_id is not None else current.member_id,
        message=message or current.message,
    )
