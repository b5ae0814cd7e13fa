"""Members that have skipped a command of the log because of a bug. Their data may differ from the others'."""

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.upgrade import is_upgrade_forced
from kvoperator.model.conditions import ConditionType
from kvoperator.model.status import from_timestamp
from kvoperator.model.upgrade import Upgrade, UpgradePhase

__all__ = ["has_new_target", "skipped_commands", "why_upgrade_stops"]


def skipped_commands(context: Context, *, since_s: float = 1) -> str:
    """A message that names the members that have skipped a command since that time, or ""."""
    statuses = sorted(context.observed.statuses.items())
    pods = ", ".join(context.pod_name(n) for n, status in statuses if status.last_skip_s >= since_s)
    advice = "Save the log, and follow the runbook's entry KVClusterCommandSkipped"
    return pods and f"a bug made {pods} skip a command, so the members' data may differ. {advice}"


def has_new_target(context: Context, upgrade: Upgrade | None) -> bool:
    """Whether the user has just asked for another version. Earlier skips say nothing against it."""
    recorded = context.observed.status.upgrade
    return upgrade is not None and recorded is not None and upgrade.new_image != recorded.new_image


def why_upgrade_stops(context: Context) -> str:
    """No further member gets the new version if one has skipped a command during the upgrade.

    The versions may disagree on that command. A rollback wouldn't repair the data, and would lose the log.
    """
    upgrade, began = context.upgrade, context.observed.status.condition(ConditionType.UPGRADED)
    if upgrade is None or began is None or upgrade.phase is not UpgradePhase.ROLLING_OUT:
        return ""
    if has_new_target(context, upgrade):
        return ""
    if upgrade.new_image == upgrade.old_image or is_upgrade_forced(context.spec, upgrade):
        return ""
    return skipped_commands(context, since_s=from_timestamp(began.last_transition))
