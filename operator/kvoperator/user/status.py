"""The status of a KVUser."""

from collections.abc import Iterator
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.patch import merge_patch
from kvoperator.clients.events import Event
from kvoperator.clients.kube import USERS, Manifest
from kvoperator.model.conditions import (
    Condition,
    ConditionType,
    Reason,
    condition,
    merge_conditions,
    parse_conditions,
)
from kvoperator.model.edits import edit_fields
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
    tools: Tools,
    user: Manifest,
    reason: Reason,
    message: str,
    fields: Manifest | None = None,
    *,
    rest: Reason | None = None,
) -> Manifest:
    """Write the conditions and further fields if they have changed. Return the KVUser as it is now.

    Args:
        rest: Why the cluster manages no users although nothing is wrong. Nobody should wait for Ready then.
    """
    metadata = user["metadata"]
    before = user.get("status") or {}
    generation = metadata.get("generation", 0)
    old = parse_conditions(before.get("conditions") or ())
    now_text = to_timestamp(tools.clock())
    # Not sorted by type, because scripts may take Ready by its index.
    conditions = [
        merge_conditions(old, [new], now_text=now_text)[0]
        for new in _conditions(reason, message, rest, generation)
    ]
    status = {"observedGeneration": generation, "conditions": [new.to_json() for new in conditions]}
    status |= edit_fields(before, conditions, generation)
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


def _conditions(reason: Reason, message: str, rest: Reason | None, generation: int) -> Iterator[Condition]:
    yield condition(ConditionType.READY, reason in _READY_REASONS, reason, message, generation=generation)
    if rest is not None:
        kind = ConditionType.HIBERNATED if rest is Reason.HIBERNATED else ConditionType.PAUSED
        yield condition(kind, True, rest, message, generation=generation)
