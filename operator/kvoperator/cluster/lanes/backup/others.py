"""Warns about other clusters, as the backup target and the standbys reveal them.

ArchiveContinued is False if another archive has data that this cluster may lack. SoleWriter is False if a
promoted standby or a restored cluster takes writes in this cluster's place. A file in the target only gives a
warning: anybody who applies the same manifest elsewhere may have written it.

Either one has the reason ServiceClosed only in a cluster that 0.11.0 has closed, until its owner decides.
"""

from kvoperator.cluster.lanes.backup.fence import fencing_archives
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.closure import awaits_archives
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.remedies import by_annotating, by_ignoring
from kvoperator.model.advice import Diagnosis, Outcome, Remedy, advise, as_word
from kvoperator.model.backup_status import PROOF_JOB, ArchiverReport
from kvoperator.model.conditions import Condition, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.standbys import not_ignored

__all__ = ["archive_conditions", "sole_writer_conditions"]


def archive_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition ArchiveContinued. It stays False until an archiver clears it, or a restore begins."""
    observed, kind = context.observed, ConditionType.ARCHIVE_CONTINUED
    if report is None or not report.location or _is_unsure(report):
        old_conditions = () if observed.active_restore else observed.status.conditions
        return tuple(condition for condition in old_conditions if condition.type == kind)
    if not (others := report.other_archives):
        return ()
    is_closed = awaits_archives(observed)
    remedies = [by_ignoring(context.spec, observed, "To ignore it", others)]
    if (newest := next(iter(others))) not in (*report.concurrent, *report.successors):
        # A closed cluster is empty, and has no users to keep.
        options = f"--in-place --archive {as_word(newest)}" + " --allow-earlier-users" * is_closed
        restore = f"kubectl kv restore {observed.name} {options} -n {observed.namespace}"
        remedies.insert(0, Remedy("To continue with that data", restore, Outcome.RESTORES_BACKUP))
    diagnosis = advise(
        Reason.NEWER_ARCHIVE if report.is_restored else Reason.PREDECESSOR_ARCHIVE,
        "the backup target has data of another timeline of this cluster, which the cluster may lack: "
        + "; ".join(others.values()),
        *remedies,
    )
    return (context.condition(kind, False, *_closing(diagnosis, is_closed)),)


def _is_unsure(report: ArchiverReport) -> bool:
    """A failing archiver may not have seen the other archives."""
    return bool(report.errors.keys() - {PROOF_JOB}) and not report.other_archives


def _closing(diagnosis: Diagnosis, is_closed: bool) -> Diagnosis:
    message = f"the client Service is closed: {diagnosis.message}"
    return Diagnosis(Reason.SERVICE_CLOSED, message, diagnosis.remedies) if is_closed else diagnosis


def sole_writer_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition SoleWriter. A person must choose which cluster's writes count."""
    observed, kind = context.observed, ConditionType.SOLE_WRITER
    has_alarm = any(status.has_corrupt_alarm for status in observed.statuses.values())
    if context.mode is Mode.HIBERNATED or observed.is_switched or has_alarm:  # it takes no writes
        return ()
    report = report or ArchiverReport()
    old_conditions = tuple(condition for condition in observed.status.conditions if condition.type == kind)
    is_unknown = context.spec.backup is not None and not report.location
    was_closed = observed.status.reason(kind) == Reason.SERVICE_CLOSED
    diagnosis = _diagnose_other_writer(context, report)
    if not observed.statuses:  # only the members know whether their writes are blocked
        return old_conditions if diagnosis or is_unknown or was_closed else ()
    if diagnosis:
        return (context.condition(kind, False, *diagnosis),)
    return old_conditions if is_unknown and not (was_closed or observed.own_fence) else ()


def _diagnose_other_writer(context: Context, report: ArchiverReport) -> Diagnosis | None:
    observed = context.observed
    purpose = "To keep this one"
    problem = "writes may go to two clusters. Keep one, and hibernate or delete the other"
    own_cluster_ids = {observed.status.cluster_id, *report.predecessors}
    standbys = [takeover.standby for takeover in observed.takeovers if takeover.source_id in own_cluster_ids]
    standbys += not_ignored(report.standbys, observed.ignored_standbys)
    fencing = fencing_archives(context)
    if standbys and not fencing:
        problem += f": the standby {', '.join(standbys := sorted(set(standbys)))} has taken over"
        ignored = ",".join([*observed.ignored_standbys, *standbys])
        return advise(
            Reason.SUPERSEDED, problem, by_annotating(observed, purpose, ANNOTATION_IGNORED_STANDBYS, ignored)
        )
    if successors := fencing or report.successors:
        problem += f": {', '.join(successors)} was restored in this one's place"
        remedy = by_ignoring(context.spec, observed, purpose, successors)
        return _closing(advise(Reason.SUPERSEDED, problem, remedy), is_closed=bool(fencing))
    return None
