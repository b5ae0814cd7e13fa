"""Whether the members are as the spec asks, healthy or not. `model.edits` needs that."""

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.model.status import OperationType
from kvoperator.model.storage import StorageGoal, VolumeAction

__all__ = ["is_spec_applied"]


def is_spec_applied(context: Context) -> bool:
    if context.mode is not Mode.SERVING or context.spec.is_hibernated or context.upgrade is not None:
        return False
    return _has_members(context) and _has_settings(context) and _has_volumes(context.storage)


def _has_members(context: Context) -> bool:
    view, operation, wanted = context.view, context.operation, set(range(context.spec.replicas))
    replaced = {operation.ordinal} if operation and operation.type is OperationType.REPLACE else set()
    return wanted - replaced <= view.voter_ordinals and view.by_ordinal.keys() <= wanted


def _has_settings(context: Context) -> bool:
    """The pod that a rollout has restarted last must also show that they work."""
    is_rolling = context.operation is not None and context.operation.type is OperationType.ROLLOUT
    return not is_rolling and all(pod.spec_hash == context.wanted_hash for pod in context.observed.pods)


def _has_volumes(storage: StorageGoal) -> bool:
    grows = any(change.treatment is VolumeAction.GROW for change in storage.changes.values())
    return not (grows or storage.outdated or storage.lacks_room or storage.is_template_outdated)
