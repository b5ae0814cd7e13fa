"""Members that have skipped a command of the log because of a bug. Their data may differ from the others'."""

from kvoperator.cluster.plan.decision import Context

__all__ = ["skipped_commands"]


def skipped_commands(context: Context, *, since_s: float = 1) -> str:
    """A message that names the members that have skipped a command since that time, or ""."""
    statuses = sorted(context.observed.statuses.items())
    pods = ", ".join(context.pod_name(n) for n, status in statuses if status.last_skip_s >= since_s)
    advice = "Save the log, and follow the runbook's entry KVClusterCommandSkipped"
    return pods and f"a bug made {pods} skip a command, so the members' data may differ. {advice}"
