"""Runs the surveys of a new cluster, and holds it back while other clusters' archives are in its way.

The newcomer is the one that waits. It has no pod meanwhile, so it can neither serve nor write an archive.
"""

from collections.abc import Iterator
from dataclasses import replace

from kvoperator.cluster.plan.decision import REQUEUE_IDLE_S, Context, Decision, act, wait
from kvoperator.cluster.plan.facts.beginning import finding_of, is_undecided, surveys_for_new_data
from kvoperator.cluster.plan.remedies import by_ignoring, by_patch, by_renewing_identity, by_surveying_again
from kvoperator.cluster.plan.steps.pods import delete_stuck_outdated_pods
from kvoperator.cluster.plan.steps.workload import apply_workload
from kvoperator.manifests.access import service_account
from kvoperator.manifests.survey import survey_job
from kvoperator.model import names
from kvoperator.model.actions import ApplyChild, CreateJob, DeleteObject, DeletePod
from kvoperator.model.advice import Outcome, Remedy
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ChildKind
from kvoperator.model.survey import Finding, ObservedSurvey, Survey

__all__ = ["check_archives", "end_survey", "run_survey"]


def end_survey(context: Context) -> Decision | None:
    """Delete the Job once its answer is recorded, or no longer needed. It may hold the backup's volume."""
    observed, job = context.observed, context.observed.survey
    if job is None:
        return None
    is_recorded = job.key in observed.annotations.get(names.ANNOTATION_SURVEY, "")
    return _delete(job) if is_recorded or not is_undecided(observed) else None


def _delete(job: ObservedSurvey) -> Decision:
    action = DeleteObject(kind="Job", name=job.name, uid=job.uid)
    return act(action, f"deleting Job {job.name}", reason=Reason.BOOTSTRAPPING)


def check_archives(context: Context) -> Decision | None:
    """Create no pod until the surveys are done, and have found nothing that needs a person."""
    spec, observed = context.spec, context.observed
    if not is_undecided(observed):
        return None
    for survey in surveys_for_new_data(spec, observed):
        if (finding := finding_of(survey, observed)) is None:
            return run_survey(context, survey)
        if survey.is_target and finding.is_in_the_way:
            decision = replace(_hold_back(context, survey, finding), requeue_after_s=REQUEUE_IDLE_S)
            # A pod that is already there would keep trying. Its successor refuses to restore.
            stopping = (
                (apply_workload(context) or delete_stuck_outdated_pods(context))
                if observed.workload
                else None
            )
            return replace(decision, action=stopping.action) if stopping else decision
    return _delete(observed.survey) if observed.survey else None


def run_survey(context: Context, survey: Survey) -> Decision:
    """The next step towards its finding."""
    observed, job = context.observed, context.observed.survey
    wanted = survey_job(observed, context.spec, survey)
    message = f"Job {wanted['metadata']['name']} looks for earlier backups"
    calm = Reason.RESTORING if context.spec.restore else Reason.BOOTSTRAPPING
    account = observed.account_name or observed.name
    if survey.identity.service_account == account and ChildKind.SERVICE_ACCOUNT not in observed.children:
        manifest = service_account(observed.name, observed.namespace, observed.uid, observed.account_name)
        action = ApplyChild(kind=ChildKind.SERVICE_ACCOUNT, manifest=manifest, why="missing")
        return act(action, message, reason=calm)
    if job is None:
        return act(CreateJob(manifest=wanted, why=message), message, reason=calm)
    if job.manifest_hash != wanted["metadata"]["annotations"][names.ANNOTATION_APPLIED_HASH]:
        return _delete(job)
    life = job.life
    if life.cannot_stop:  # it only reads, so a second one does no harm
        why = life.why_it_stays
        return act(DeletePod(name=life.name, uid=life.uid, why=why, is_forced=True), message, reason=calm)
    message += job.problem and f": {job.problem}"
    if life.crash_loop(since_s=0):
        reason = Reason.RESTORE_FAILED if survey.restores else Reason.BACKUP_FAILING
        return wait(message, *by_renewing_identity(observed, survey.folder, life.name), reason=reason)
    if life.is_stuck:
        is_named = life.cause is not None and life.cause.severity.is_problem
        return wait(message, reason=life.cause if life.cause and is_named else Reason.BACKUP_POD_FAILED)
    return wait(message, reason=calm)


def _hold_back(context: Context, survey: Survey, finding: Finding) -> Decision:
    observed = context.observed
    if finding.living:
        problem = f"{finding.living}. Stop that cluster, or give this one another name or backup.target"
        reason = Reason.RESTORE_FAILED if survey.restores else Reason.PREDECESSOR_ARCHIVE
        return wait(problem, by_surveying_again(observed), reason=reason)
    problem = "the backup target has data of an earlier cluster of this name, which this one would lack: " + (
        finding.extents or ", ".join(finding.others)
    )
    reason = Reason.NEWER_ARCHIVE if context.spec.restore else Reason.PREDECESSOR_ARCHIVE
    return wait(problem, *_choices(context, finding), reason=reason)


def _choices(context: Context, finding: Finding) -> Iterator[Remedy]:
    spec, observed = context.spec, context.observed
    patch = {
        "backup": {"continuous": True, "autoRestore": True},
        **({"bootstrap": None} if spec.restore else {}),
    }
    purpose = "If that cluster is gone for good, continue with its data"
    yield by_patch(observed, purpose, patch, Outcome.RESTORES_BACKUP)
    yield by_ignoring(spec, observed, "To begin without that data", finding.others)
