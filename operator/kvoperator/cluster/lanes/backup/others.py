"""Warns about other clusters, as the backup target and the standbys reveal them.

ArchiveContinued is False if another archive has data that this cluster may lack. SoleWriter is False if a
promoted standby or a restored cluster takes writes in this cluster's place. A file in the target only
gives a warning: anybody who applies the same manifest elsewhere may have written it.
"""

from collections.abc import Iterable

from kvoperator.cluster.lanes.backup.fence import fencing_archives
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.closure import awaits_archives
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.remedies import by_annotating, by_patch
from kvoperator.manifests.workload import STATE_NEW
from kvoperator.model.advice import Diagnosis, Outcome, Remedy, advise, as_word
from kvoperator.model.backup_status import PROOF_JOB, ArchiverReport
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.standbys import ignored_standbys

__all__ = ["archive_conditions", "sole_writer_conditions"]


def archive_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition ArchiveContinued. It stays False until an archiver clears it, or a restore begins."""
    observed = context.observed
    is_closed = awaits_archives(observed) or _may_replace_lost_cluster(context)
    if report is None or not report.location or (is_closed and _is_unsure(report)):
        if is_closed:
            message = "the client Service stays closed until the archiver has looked for earlier archives"
            return (
                context.condition(
                    ConditionType.ARCHIVE_CONTINUED, ConditionStatus.UNKNOWN, Reason.PENDING, message
                ),
            )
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
    return (context.condition(ConditionType.ARCHIVE_CONTINUED, False, *_closing(diagnosis, is_closed)),)


def _is_unsure(report: ArchiverReport) -> bool:
    """A failing archiver may not have seen the other archives."""
    return bool(report.errors.keys() - {PROOF_JOB}) and not (report.other_archives or report.successors)


def _may_replace_lost_cluster(context: Context) -> bool:
    """Whether the cluster is new, and nothing has looked into its backup target. autoRestore would have."""
    spec, observed = context.spec, context.observed
    has_older_claim = any(claim.created_s < observed.created_s for claim in observed.claims)
    is_new = context.initial_state == STATE_NEW and not has_older_claim
    return is_new and spec.follow is None and not (spec.backup and spec.backup.has_auto_restore)


def _closing(diagnosis: Diagnosis, is_closed: bool) -> Diagnosis:
    message = f"the client Service is closed: {diagnosis.message}"
    return Diagnosis(Reason.SERVICE_CLOSED, message, diagnosis.remedies) if is_closed else diagnosis


def _remedy_to_ignore(context: Context, purpose: str, archives: Iterable[str]) -> Remedy:
    ignored = context.spec.backup.ignored_archives if context.spec.backup else ()
    return by_patch(context.observed, purpose, {"backup": {"ignoredArchives": [*ignored, *archives]}})


def sole_writer_conditions(context: Context, report: ArchiverReport | None) -> tuple[Condition, ...]:
    """The condition SoleWriter. A person must choose which cluster's writes count."""
    observed = context.observed
    kind = ConditionType.SOLE_WRITER
    has_alarm = any(status.has_corrupt_alarm for status in observed.statuses.values())
    if context.mode is Mode.HIBERNATED or observed.is_switched or has_alarm:  # it takes no writes
        return ()
    report = report or ArchiverReport()
    old_conditions = tuple(condition for condition in observed.status.conditions if condition.type == kind)
    if not observed.statuses:  # only the members know whether their writes are blocked
        is_closed = observed.status.reason(kind) == Reason.SERVICE_CLOSED
        is_unknown = context.spec.backup is not None and not report.location
        return old_conditions if is_closed or is_unknown or _diagnose_other_writer(context, report) else ()
    if diagnosis := _diagnose_other_writer(context, report):
        return (context.condition(kind, False, *diagnosis),)
    is_unknown = context.spec.backup is not None and not report.location
    return tuple(old for old in old_conditions if is_unknown and old.reason != Reason.SERVICE_CLOSED)


def _diagnose_other_writer(context: Context, report: ArchiverReport) -> Diagnosis | None:
    observed = context.observed
    own_cluster_ids = {observed.status.cluster_id, *report.predecessors}
    ignored = ignored_standbys(observed.annotations)
    observed_standbys = (
        takeover.standby for takeover in observed.takeovers if takeover.source_id in own_cluster_ids
    )
    purpose = "To keep this one"
    problem = "writes may go to two clusters. Keep one, and hibernate or delete the other"
    fencing = fencing_archives(context)
    if successors := fencing or report.successors:
        problem += f": {', '.join(successors)} was restored in this one's place"
        diagnosis = advise(Reason.SUPERSEDED, problem, _remedy_to_ignore(context, purpose, successors))
        return _closing(diagnosis, is_closed=bool(fencing))
    if standbys := sorted({*observed_standbys, *report.standbys}.difference(ignored)):
        problem += f": the standby {', '.join(standbys)} has taken over"
        remedy = by_annotating(
            observed, purpose, ANNOTATION_IGNORED_STANDBYS, ",".join([*ignored, *standbys])
        )
        return advise(Reason.SUPERSEDED, problem, remedy)
    return None
