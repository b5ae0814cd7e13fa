"""The confirmation before a rollback or an import writes, and the summary afterwards."""

import sys

from kvtools.backup.rollback.plan import Outcome
from kvtools.ctl.rollback_job import Job
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import echo

__all__ = ["confirm", "fail_on_problems", "tally"]

_WORDS = {
    Outcome.OVERWRITTEN: "overwritten",
    Outcome.REMOVED: "removed",
    Outcome.UNCHANGED: "unchanged",
    Outcome.LEASE_ENDED: "left out because the lease has ended",
    Outcome.CHANGED: "changed meanwhile",
    Outcome.REFUSED: "refused",
}


def confirm(job: Job, question: str | None) -> None:
    """Warn about the plan.  If there is a question, fail unless the answer is yes."""
    if count := job.removed_with_lease:
        text = f"this removes keys that have a lease ({count}). They may be locks that programs still hold"
        echo(f"Warning: {text}", err=True)
    if question:
        echo(f"{question} [y/N] ", nl=False, err=True)
        answer = sys.stdin.buffer.readline()
        if not (answer and sys.stdin.isatty()):
            echo(err=True)
        if answer.strip().lower() not in (b"y", b"yes"):
            raise CommandFailedError("nothing was written" + ("" if answer else ". In a script, add --yes"))


def fail_on_problems(job: Job, problems: list[str]) -> None:
    """Fail if there are problems, or if the job may have undone somebody's deletion."""
    if job.may_have_missed_deletions:
        problems.append(
            f"the changes after revision {job.seen_revision} were compacted, so keys that"
            " others have deleted meanwhile may be back: check those shown as missing"
        )
    if job.maybe_recreated:
        problems.append(
            f"keys that others have deleted meanwhile may be back: see their lines ({job.maybe_recreated})"
        )
    if problems:
        raise CommandFailedError("; ".join(problems))


def tally(job: Job, *, missing: str) -> str:
    """Return the number of each outcome.  ``missing`` says what happens to missing keys."""
    words = {Outcome.MISSING: missing} | _WORDS
    return ", ".join(f"{job.counts[outcome]} {words[outcome]}" for outcome in words if job.counts[outcome])
