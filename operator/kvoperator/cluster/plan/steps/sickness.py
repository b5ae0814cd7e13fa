"""Which voters are *sick*: they run, but can't serve, while a quorum of the others does.

The member itself or its leader must say so. That the operator gets no answer proves nothing.
"""

from kvoperator.cluster.plan.decision import START_S, Context
from kvoperator.cluster.plan.facts.quorum import has_quorum
from kvoperator.model.observed import Ailment, ObservedPod

__all__ = ["ailment_of", "earlier_restarts", "must_leave_service", "suspects"]


def suspects(context: Context) -> list[ObservedPod]:
    """The pods of voters that should be healthy by now and aren't, beside a healthy quorum."""
    view = context.view
    if not has_quorum(view.voter_ids, view.healthy_ids):
        return []
    return [
        pod
        for pod in context.observed.pods
        if pod.ordinal in view.voter_ordinals and view.by_ordinal[pod.ordinal].id not in view.healthy_ids
        if pod.is_running and not (pod.is_terminating or pod.is_node_lost)
        if pod.is_ready or pod.is_drained or context.now_s - max(pod.created_s, pod.started_s) >= START_S
    ]


def ailment_of(context: Context, ordinal: int) -> Ailment | None:
    observed = context.observed
    pod = next((pod for pod in suspects(context) if pod.ordinal == ordinal), None)
    if pod is None:
        return None
    # A pod that isn't ready may be loading its data. Its peers can't connect then either.
    is_silent = pod.is_ready and ordinal not in observed.statuses and ordinal not in observed.ailments
    if is_silent and context.view.by_ordinal[ordinal].id in observed.lost_by_leader:
        return Ailment(why="it answers neither the leader nor the operator, so its node may be down")
    return observed.ailments.get(ordinal)


def must_leave_service(context: Context, pod: ObservedPod) -> bool:
    ailment = ailment_of(context, pod.ordinal)
    return ailment is not None and (pod.is_ready or not ailment.is_catching_up)


def earlier_restarts(context: Context, pod: ObservedPod) -> int:
    """How many pods of this member were sick before this one. The status counts a restart in advance."""
    restart = context.observed.status.sections.get("restarts", {}).get(pod.name)
    return restart["count"] - (restart["podUID"] == pod.uid) if restart else 0
