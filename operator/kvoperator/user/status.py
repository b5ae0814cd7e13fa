"""The status of a KVUser."""

from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.patch import merge_patch
from kvoperator.clients.events import Event
from kvoperator.clients.kube import USERS, Manifest
from kvoperator.model.conditions import ConditionType, Reason, condition, merge_conditions, parse_conditions
from kvoperator.model.status import to_timestamp

__all__ = ["BlockedError", "write_status"]


_READY_REASONS: Final = (
    Reason.ALL_GOOD,
    Reason.ROTATING_PASSWORD,
    Reason.PASSWORD_DRIFT_CORRECTED,
    Reason.NO_CONSENT,
    Reason.PREFIX_FULL,
    Reason.MOVE_PENDING,
)


class BlockedError(Exception):
    """A pass can't go on. The status shows the reason and the message."""

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(message)
        self.reason = reason


async def write_status(
    tools: Tools, user: Manifest, reason: Reason, message: str, fields: Manifest | None = None
) -> Manifest:
    """Write the condition Ready and further fields if they have changed. Return the KVUser as it is now."""
    metadata = user["metadata"]
    before = user.get("status") or {}
    generation = metadata.get("generation", 0)
    old = parse_conditions(before.get("conditions") or ())
    ready = condition(ConditionType.READY, reason in _READY_REASONS, reason, message, generation=generation)
    conditions = merge_conditions(old, [ready], now_text=to_timestamp(tools.clock()))
    status = {"observedGeneration": generation, "conditions": [new.to_json() for new in conditions]}
    hidden = ("cluster", "clusterID", "quotaUsed") if reason is Reason.NOT_GRANTED else ()
    kept = {name: value for name, value in before.items() if name not in hidden}
    after = {name: value for name, value in (kept | status | (fields or {})).items() if value is not None}
    if patch := merge_patch(before, after):
        await tools.guard.confirm(is_harmless=True)
        user = await tools.cache.patch(
            USERS,
            metadata["namespace"],
            metadata["name"],
            {"status": patch},
            uid=metadata["uid"],
            subresource="status",
        )
        if all(previous.reason != reason for previous in old):
            event = Event(
                reason=reason.value,
                message=message,
                is_warning=reason.severity.is_problem,
            )
            await tools.events.post(user, event)
    return user
