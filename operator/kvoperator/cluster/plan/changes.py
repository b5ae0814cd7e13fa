"""The changes that a lane proposes, and the backoff for repeating them.

A change may have no effect. The API server may store a user's affinity or toleration in a different
form, which then looks like drift, and an admission policy may remove or refuse labels. Repeating such a
change would keep its lane from all other work, so planners skip it for a while.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final, Generic, TypeVar

from kvoperator.manifests.metadata import drift
from kvoperator.model.actions import (
    Action,
    ApplyChild,
    BriefAction,
    PatchClaim,
    PatchPod,
    ResizeClaim,
    StepAside,
    describe,
    needs_recheck,
)
from kvoperator.model.conditions import Condition
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.reading import Reader

__all__ = ["PATCH_RETRY_S", "Attempts", "Change", "Proposal", "change_of"]

PATCH_RETRY_S: Final = 30.0
"""Seconds until an object gets the same labels or annotations again, if something has removed them."""
_CORRECTION_COOLDOWN_S: Final = 10.0
"""Seconds until an object is corrected again. Another program may change it back each time."""
_STEP_ASIDE_RETRY_S: Final = 10.0
"""The label keeps new clients away, so this is only for those that know the pod's address."""

_A_co = TypeVar("_A_co", covariant=True)
_Action = TypeVar("_Action", bound=Action)


@dataclass(frozen=True, kw_only=True)
class Change(Generic[_A_co]):
    """An action of any lane, and how to handle it."""

    action: _A_co
    """Two plans from the same state must give equal actions."""
    subject: str
    """What the action changes. A lane remembers one attempt for each subject."""
    description: str
    """One short sentence for logs."""
    needs_recheck: bool
    """The action could do harm if the plan is out of date, so it is planned again from live objects."""
    message: str = ""
    """What the status says until the change is made, if not the description."""
    is_brief: bool = False
    """A quick step, such as patching a label, that doesn't need the status to be written first. The API
    server rejects it if the object was replaced in the meantime.
    """
    is_optional: bool = False
    """The cluster can do without the change for a while."""
    is_routine: bool = False
    """The cluster stays Ready while the change is due."""
    is_best_effort: bool = False
    """No client depends on the change, so its refusal causes only a warning Event."""
    repeat_after_s: float = 0.0
    """After a success, the same action isn't repeated for this long."""
    cooldown_s: float = 0.0
    """After a success, optional changes to the same subject wait for this long."""


@dataclass(frozen=True, kw_only=True)
class Proposal(Generic[_A_co]):
    """The plan of any lane except the serial one, which changes the voters, their pods and their volumes."""

    changes: tuple[Change[_A_co], ...] = ()
    """Changes that don't depend on each other, the most urgent first. A pass makes one of them."""
    conditions: tuple[Condition, ...] = ()
    sections: Mapping[str, Mapping[str, Any] | None] = field(default_factory=dict)
    """The lane's sections of the status. None removes a section; one that isn't named stays as it is."""
    requeue_after_s: float = inf
    """When to look again, if the lane waits for something that no watch reports."""
    waits_for: str = ""
    """What the cluster lacks to be Ready, although the lane has no change to make now."""


@dataclass(slots=True)
class Attempts:
    """What one lane has tried. Planners only read it."""

    _last_actions: dict[str, tuple[object, float]] = field(default_factory=dict)
    """The last action on each subject, and when it may be repeated."""
    _cooldown_until_s: dict[str, float] = field(default_factory=dict)
    _failed_s: dict[str, float] = field(default_factory=dict)
    """When the last attempt on a subject failed, unless one has succeeded since."""
    failed_to_step_aside: set[str] = field(default_factory=set)
    """The pods whose last `StepAside` has failed, as it does if the operator can't log in there."""

    def is_backing_off(self, change: Change[Any], now_s: float) -> bool:
        last_action, until_s = self._last_actions.get(change.subject, (None, 0.0))
        if last_action == change.action:
            return now_s < until_s
        return change.is_optional and now_s < self._cooldown_until_s.get(change.subject, -inf)

    def last_failure_s(self, change: Change[Any]) -> float:
        return self._failed_s.get(change.subject, -inf)

    def note_success(self, change: Change[Any], now_s: float) -> None:
        self._failed_s.pop(change.subject, None)
        if isinstance(change.action, StepAside):
            self.failed_to_step_aside.discard(change.action.pod_name)
        # Store -inf for "no delay". With `now_s`, a clock that jumps back would delay the change.
        self.back_off(change, now_s + change.repeat_after_s if change.repeat_after_s else -inf)
        self._cooldown_until_s[change.subject] = now_s + change.cooldown_s if change.cooldown_s else -inf

    def note_failure(self, change: Change[Any], now_s: float) -> None:
        self._failed_s[change.subject] = now_s
        if isinstance(change.action, StepAside):
            self.failed_to_step_aside.add(change.action.pod_name)
            self.back_off(change, now_s + change.repeat_after_s)  # no later step depends on it

    def back_off(self, change: Change[Any], until_s: float) -> None:
        self._last_actions[change.subject] = (change.action, until_s)


def change_of(action: _Action, observed: Observed, message: str = "") -> Change[_Action]:
    """How to handle one of the actions in `model.actions`."""
    change = Change(
        action=action,
        subject=type(action).__name__,
        description=describe(action),
        needs_recheck=needs_recheck(action),
        message=message,
    )
    if isinstance(action, ResizeClaim):
        return replace(change, subject=f"size of {action.name}")
    if isinstance(action, StepAside):
        return replace(change, subject=f"clients of {action.pod_name}", repeat_after_s=_STEP_ASIDE_RETRY_S)
    if not isinstance(action, BriefAction):
        return change
    change = replace(change, is_brief=True, is_optional=_is_optional(action, observed))
    if isinstance(action, PatchPod | PatchClaim):
        # Backoff is tracked per subject, and several rules annotate the same claim. Put the annotation names
        # into the subject, so that one rule's patch doesn't erase the backoff of another's.
        annotation_names = sorted(action.annotations) if isinstance(action, PatchClaim) else []
        return replace(
            change, subject=" ".join([action.name, *annotation_names]), repeat_after_s=PATCH_RETRY_S
        )
    # An update includes the object's resourceVersion. If the identical update is planned again after it
    # succeeded, it changed nothing, so never retry it.
    repeat_after_s = 0.0 if action.resource_version is None else inf
    return replace(
        change, subject=action.kind, repeat_after_s=repeat_after_s, cooldown_s=_CORRECTION_COOLDOWN_S
    )


def _is_optional(action: BriefAction, observed: Observed) -> bool:
    """Whether the cluster can do without the change until the API server allows it."""
    is_creation = isinstance(action, ApplyChild) and action.resource_version is None
    if ChildKind.CLIENT_SERVICE not in observed.children or is_creation:
        return False
    if isinstance(action, PatchClaim):
        return not action.adopted_from
    if isinstance(action, PatchPod):
        # Without these annotations, the first member could bootstrap a second cluster.
        return not action.annotations
    if action.kind is not ChildKind.STATEFUL_SET:
        return True
    # New pods must start with the right settings.
    live, wanted = (
        Reader(manifest, "").section("spec").section("template").section("metadata").value("annotations")
        for manifest in (observed.children.get(action.kind, {}), action.manifest)
    )
    return drift(wanted, live) is None
