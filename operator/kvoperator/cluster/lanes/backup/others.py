"""Warns about other clusters, as the backup target and the standbys reveal them.

ArchiveContinued is False if another archive has data that this cluster may lack. SoleWriter is False if a
promoted standby or a restored cluster takes writes in this cluster's place.
"""

from collections.abc import Iterable

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.remedies import by_annotating, by_patch
from kvoperator.model.advice import Diagnosis, Outcome, Remedy, advise, as_word
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.conditions import Condition, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.standbys import ignored_standbys

__all__ = ["archive_conditions", "sole_writer_conditions"]


def archive_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition ArchiveContinued. It stays False until an archiver clears it, or a restore begins."""
    observed = context.observed
    if report is None or not report.location:
        old_conditions = () if observed.active_restore else observed.status.conditions
        return tuple(
            condition for condition in old_conditions if condition.type == ConditionType.ARCHIVE_CONTINUED
        )
    if not (others := report.other_archives):
        return ()
    restore = f"kubectl kv restore {observed.name} --in-place --archive {as_word(next(iter(others)))}"
    diagnosis = advise(
        Reason.NEWER_ARCHIVE if report.is_restored else Reason.PREDECESSOR_ARCHIVE,
        "the backup target has data of another timeline of this cluster, which the cluster may lack: "
        + "; ".join(others.values()),
        Remedy("To continue with that data", f"{restore} -n {observed.namespace}", Outcome.RESTORES_BACKUP),
        _remedy_to_ignore(context, "To ignore it", others),
    )
    return (context.condition(ConditionType.ARCHIVE_CONTINUED, False, *diagnosis),)


def _remedy_to_ignore(context: Context, purpose: str, archives: Iterable[str]) -> Remedy:
    ignored = context.spec.backup.ignored_archives if context.spec.backup else ()
    return by_patch(context.observed, purpose, {"backup": {"ignoredArchives": [*ignored, *archives]}})


def sole_writer_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition SoleWriter. It only warns, because a person must choose which cluster's writes count."""
    observed = context.observed
    kind = ConditionType.SOLE_WRITER
    has_alarm = any(status.has_corrupt_alarm for status in observed.statuses.values())
    if context.mode is Mode.HIBERNATED or observed.is_fenced or has_alarm:  # it takes no writes
        return ()
    report = report or ArchiverReport()
    old_conditions = tuple(condition for condition in observed.status.conditions if condition.type == kind)
    if diagnosis := _diagnose_other_writer(context, report):
        if not observed.statuses:  # only the members know whether their writes are blocked
            return old_conditions
        return (context.condition(kind, False, *diagnosis),)
    is_unknown = context.spec.backup is not None and not report.location
    return old_conditions if is_unknown else ()


def _diagnose_other_writer(context: Context, report: ArchiverReport) -> Diagnosis | None:
    observed = context.observed
    own_cluster_ids = {observed.status.cluster_id, *report.predecessors}
    ignored = ignored_standbys(observed.annotations)
    observed_standbys = (
        takeover.standby for takeover in observed.takeovers if takeover.source_id in own_cluster_ids
    )
    purpose = "If you keep this one, dismiss the warning"
    if standbys := sorted({*observed_standbys, *report.standbys}.difference(ignored)):
        other_writer = f"the standby {', '.join(standbys)} has taken over"
        remedy = by_annotating(
            observed, purpose, ANNOTATION_IGNORED_STANDBYS, ",".join([*ignored, *standbys])
        )
    elif report.successors:
        other_writer = f"{', '.join(report.successors)} was restored in this one's place"
        remedy = _remedy_to_ignore(context, purpose, report.successors)
    else:
        return None
    problem = f"writes may go to two clusters. Keep one, and hibernate or delete the other: {other_writer}"
    return advise(Reason.SUPERSEDED, problem, remedy)
