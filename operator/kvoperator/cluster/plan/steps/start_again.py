"""Rebuilds a cluster from one member, for a recovery, a restore in place, or detaching a copied cluster.

1. `run_only` stops the pods, and then starts the survivor. Its flags or an init container prepare its volume.
2. `discard` deletes the other volumes, but only while the survivor serves.
3. The mode ends, and the usual rules grow the cluster to ``spec.replicas``.

Each of these modes has its own preconditions, and records its progress in its own annotations.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.claims import Content, with_content
from kvoperator.cluster.plan.remedies import by_request
from kvoperator.cluster.plan.steps.pods import wait_for_pods
from kvoperator.cluster.plan.steps.volumes import delete_volumes
from kvoperator.cluster.plan.steps.workload import scale_to
from kvoperator.model.actions import DeletePod
from kvoperator.model.advice import Remedy
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import Observed, ObservedClaim, ObservedPod

__all__ = ["SurvivorSteps", "suggest_if_doubtful", "suggest_other_survivor", "with_data"]


@dataclass(frozen=True, slots=True)
class SurvivorSteps:
    """The steps for starting again from one member, the survivor. Each returns None once it is done."""

    reason: Reason
    why: str
    forces_lost_pods: bool
    """Whether to force-delete pods that can't stop.

    Their containers may still be running, so set this only if the user has agreed to abandon those members.
    """

    def scale(self, context: Context, count: int) -> Decision | None:
        workload = context.observed.workload
        if workload is None or workload.replicas == count:
            return None
        message = f"{self.why}: scaling the pods to {count}"
        return act(scale_to(context, count, self.why), message, reason=self.reason)

    def run_only(self, context: Context, count: int) -> Decision | None:
        """Leave only the first ``count`` pods."""
        extra = [pod for pod in context.observed.pods if pod.ordinal >= count]
        return self.scale(context, count) or self.stop(context, extra)

    def stop(self, context: Context, pods: Sequence[ObservedPod]) -> Decision | None:
        workload = context.observed.workload
        for pod in pods:
            is_forced = pod.cannot_stop and self.forces_lost_pods
            is_scaled_away = workload is not None and pod.ordinal >= workload.replicas and not pod.is_orphan
            if is_forced or not (pod.is_terminating or is_scaled_away):
                deletion = DeletePod(name=pod.name, uid=pod.uid, why=self.why, is_forced=is_forced)
                return act(deletion, f"stopping pod {pod.name}", reason=self.reason)
        return wait_for_pods(context, pods, self.reason) if pods else None

    def discard(self, context: Context, survivor: int, others: Sequence[ObservedClaim]) -> Decision | None:
        """Delete the other members' volumes, so that those members can't form the old quorum again.

        If the survivor is lost, one of these volumes may hold the last copy of the data. So volumes with data
        are deleted only if the survivor has responded in the current reconcile pass. An earlier response
        isn't enough: the operator can't tell whether the survivor's pod has since stopped normally or
        vanished with its node.
        """
        observed = context.observed
        name = context.pod_name(survivor)
        if with_data(context, others) and not _serves(context, survivor):
            state = observed.obstacle(survivor) or observed.member_problem or "starting"
            return wait(f"the other volumes are kept until {name} serves: {state}", reason=self.reason)
        why = f"{self.why}: the cluster continues with the data of {name}"
        return delete_volumes(context, others, why, self.reason)


def _serves(context: Context, ordinal: int) -> bool:
    pod, member = context.observed.pod(ordinal), context.view.by_ordinal.get(ordinal)
    is_healthy = member is not None and member.id in context.view.healthy_ids
    return is_healthy and pod is not None and not pod.is_node_lost


def with_data(context: Context, claims: Sequence[ObservedClaim]) -> list[ObservedClaim]:
    """The claims that may hold data.

    This excludes deleted claims, and the blank ones that the StatefulSet creates for ordinals below the
    survivor's. A claim older than the operation never counts as blank: somebody may have removed its
    annotations.
    """
    began_s = context.operation.started_s if context.operation else 0
    blank = [claim for claim in claims if context.volume(claim).is_fresh and claim.created_s >= began_s]
    return [claim for claim in claims if not claim.is_terminating and claim not in blank]


def suggest_other_survivor(observed: Observed, annotation: str, chosen: int) -> list[Remedy]:
    """A remedy that suggests another member as the survivor, if another volume holds data."""
    others = [claim for claim in observed.claims if claim.ordinal != chosen and not claim.is_terminating]
    used = [claim.ordinal for claim in with_content(Content.DATA, others, observed)]
    used.sort(key=lambda ordinal: ordinal < chosen)  # wrap around, so that every member gets offered
    return [by_request(observed, "To use another member's data", annotation, ordinal) for ordinal in used[:1]]


def suggest_if_doubtful(context: Context, annotation: str, chosen: int) -> list[Remedy]:
    """Suggest another survivor, unless the chosen one is merely slow. Its node may be gone for good."""
    observed = context.observed
    pod, obstacle = observed.pod(chosen), observed.obstacle(chosen)
    is_doubtful = obstacle and ((pod and pod.is_pinned) or not context.is_on_its_way(chosen))
    return suggest_other_survivor(observed, annotation, chosen) if is_doubtful else []
