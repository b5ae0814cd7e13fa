"""The warning that the target has an archive of this name which the cluster doesn't continue."""

from enum import StrEnum

from kvoperator.cluster.plan.decision import Context
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.conditions import Condition, condition
from kvoperator.model.restore import ARCHIVE_CONDITION

__all__ = ["ArchiveCondition", "archive_conditions"]


class ArchiveCondition(StrEnum):
    CONTINUED = ARCHIVE_CONDITION


class _Reason(StrEnum):
    NEWER = "NewerArchive"
    PREDECESSOR = "PredecessorArchive"


def archive_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The warning stays until an archiver says otherwise, or a restore begins."""
    observed = context.observed
    if report is None or not report.location:
        before = () if observed.active_restore else observed.status.conditions
        return tuple(one for one in before if one.type == ARCHIVE_CONDITION)
    if not (others := report.other_archives):
        return ()
    message = (
        "the backup target has data of another cluster of this name, which this one may lack: "
        f"{'; '.join(others.values())}. To continue with that data: kubectl kv restore {observed.name} "
        f"--in-place --archive {next(iter(others))} -n {observed.namespace}. To do without it, add its name "
        "to spec.backup.ignoredArchives"
    )
    reason = _Reason.NEWER if report.is_restored else _Reason.PREDECESSOR
    return (condition(ArchiveCondition.CONTINUED, False, reason, message, generation=observed.generation),)
