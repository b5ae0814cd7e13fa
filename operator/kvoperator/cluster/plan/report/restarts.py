"""`status.restarts`: why sick members were restarted, and how often. A new pod shows neither."""

from typing import Final

from kvoperator.cluster.plan.decision import Context, Decision
from kvoperator.cluster.plan.steps.sickness import ailment_of, earlier_restarts
from kvoperator.model.actions import DeletePod
from kvoperator.model.sections import RestartStatus
from kvoperator.model.status import from_timestamp, to_timestamp

__all__ = ["restarts_section", "with_restart_cause"]

_KEPT_S: Final = 86400.0


def restarts_section(context: Context, decision: Decision) -> dict[str, RestartStatus]:
    restarts = {
        name: restart
        for name, restart in context.observed.status.sections.get("restarts", {}).items()
        if _age_s(context, restart) < _KEPT_S
    }
    for pod in context.observed.pods:
        is_deleted = isinstance(decision.action, DeletePod) and decision.action.uid == pod.uid
        if is_deleted and (ailment := ailment_of(context, pod.ordinal)):
            restarts[pod.name] = RestartStatus(
                cause=ailment.why,
                count=earlier_restarts(context, pod) + 1,
                podUID=pod.uid,
                time=to_timestamp(context.now_s),
            )
    return restarts


def with_restart_cause(context: Context, ordinal: int, why: str) -> str:
    """Add to ``why`` a member isn't healthy, while it has yet to come back from its restart."""
    restart = context.observed.status.sections.get("restarts", {}).get(context.pod_name(ordinal))
    if restart is None or _age_s(context, restart) >= context.spec.progress_deadline_s:
        return why
    return f"{why and f'{why}; '}it was restarted because {restart['cause']}"


def _age_s(context: Context, restart: RestartStatus) -> float:
    return context.now_s - from_timestamp(restart["time"])
