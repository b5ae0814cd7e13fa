"""Decides what the operator records about requests, and which ones it refuses because they came back."""

from kvoperator.cluster.plan.remedies import by_annotating
from kvoperator.manifests.metadata import short_hash
from kvoperator.model import names
from kvoperator.model.actions import ConsumeAnnotation
from kvoperator.model.messages import shortened
from kvoperator.model.observed import Observed
from kvoperator.model.requests import REMOVED, Answers, target_of
from kvoperator.model.standbys import with_ignored_standbys

__all__ = ["current_answers", "ignored_requests", "stale_requests"]

_MAX_VALUE_LENGTH = 80


def current_answers(observed: Observed) -> Answers:
    """The record, with the requests that the status shows as answered."""
    sections, annotations = observed.status.sections, observed.annotations
    answered = []
    backup = annotations.get(names.ANNOTATION_BACKUP_NOW, "").strip()
    if backup == sections.get("backup", {}).get("lastRequest"):
        answered.append(names.ANNOTATION_BACKUP_NOW)
    restore = annotations.get(names.ANNOTATION_RESTORE)
    if restore and short_hash(restore) == sections.get("restore", {}).get("request"):
        answered.append(names.ANNOTATION_RESTORE)
    promoted = (takeover.standby for takeover in observed.promotions)
    return with_ignored_standbys(observed.requests.with_answers(answered), annotations, promoted)


def stale_requests(observed: Observed) -> list[ConsumeAnnotation]:
    """The refusals of requests that a manifest has brought back.

    They are removed each time. Otherwise a person who sets the same value would change nothing, and get no
    answer.
    """
    refusals = []
    for name in filter(observed.requests.is_stale, REMOVED):
        value = observed.annotations[name]
        shown = shortened(value, _MAX_VALUE_LENGTH)
        why = "it is older than the members" if observed.requests.is_empty else "it was answered before"
        new_value = f"{target_of(shown)}/{observed.answers.serial + 1}"
        again = by_annotating(observed, "", name, new_value).command
        message = (
            f"{name}={shown} is refused: {why}, and seems to come from a manifest or a script. "
            "Remove it there. "
            f"To ask again, give it a new value, there or by hand: {again}"
        )
        refusals.append(ConsumeAnnotation(name=name, value=value, refusal=message))
    return refusals


def ignored_requests(observed: Observed) -> dict[str, str]:
    """Why each annotation that has come back with an answered value does nothing."""
    return {
        name: f"{name}={shortened(observed.annotations[name], _MAX_VALUE_LENGTH)} is refused: it was "
        "answered before. To ask again, give it a new value"
        for name in observed.requests.ignored()
    }
