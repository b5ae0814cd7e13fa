"""The status of a KVUser."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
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

__all__ = ["BlockedError", "announce_rotation", "has_rotated", "patch_status", "write_status"]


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
    rotation: tuple[bool, str] | None = None,
) -> Manifest:
    """Write the conditions and further fields if they have changed. Return the KVUser as it is now.

    Args:
        rest: Why the cluster manages no users although nothing is wrong. Nobody should wait for Ready then.
        rotation: Whether old credentials still work, and a message. Without it, Progressing stays as it is.
    """
    metadata = user["metadata"]
    before = user.get("status") or {}
    generation = metadata.get("generation", 0)
    old = parse_conditions(before.get("conditions") or ())
    now_text = to_timestamp(tools.clock())
    # Not sorted by type, because scripts may take Ready by its index.
    wanted = [*_conditions(reason, message, rest, generation), *_next_progressing(old, rotation, generation)]
    conditions = [merge_conditions(old, [new], now_text=now_text)[0] for new in wanted]
    status = {"observedGeneration": generation, "conditions": [new.to_json() for new in conditions]}
    status |= edit_fields(before, conditions, generation)
    hidden = ("cluster", "clusterID", "quotaUsed") if reason is Reason.NOT_GRANTED else ()
    kept = {name: value for name, value in before.items() if name not in hidden}
    after = {name: value for name, value in (kept | status | (fields or {})).items() if value is not None}
    if patch := merge_patch(before, after):
        user = await patch_status(tools, user, patch)
        if all(previous.reason != reason for previous in old if not _is_progressing(previous)):
            event = Event(
                reason=reason.value,
                message=message,
                is_warning=reason.severity.is_problem,
            )
            await tools.events.post(user, event)
    return user


async def announce_rotation(tools: Tools, user: Manifest, message: str) -> Manifest:
    """Set Progressing, and nothing else. Return the KVUser as it is now."""
    old = parse_conditions(user["status"].get("conditions") or ())
    new = _progressing(True, message, user["metadata"].get("generation", 0))
    conditions = [one for one in old if not _is_progressing(one)]
    conditions += merge_conditions(old, [new], now_text=to_timestamp(tools.clock()))
    return await patch_status(tools, user, {"conditions": [one.to_json() for one in conditions]})


def has_rotated(user: Manifest) -> bool:
    """A KVUser has the condition Progressing from its first rotation on."""
    return any(map(_is_progressing, parse_conditions((user.get("status") or {}).get("conditions") or ())))


async def patch_status(tools: Tools, user: Manifest, patch: Manifest) -> Manifest:
    metadata = user["metadata"]
    await tools.guard.confirm(is_harmless=True)
    return await tools.cache.patch(
        USERS,
        metadata["namespace"],
        metadata["name"],
        {"status": patch},
        uid=metadata["uid"],
        subresource="status",
    )


def _is_progressing(one: Condition) -> bool:
    return one.type == ConditionType.PROGRESSING


def _progressing(is_rotating: bool, message: str, generation: int) -> Condition:
    reason = Reason.ROTATING_PASSWORD if is_rotating else Reason.RECONCILED
    return condition(ConditionType.PROGRESSING, is_rotating, reason, message, generation=generation)


def _next_progressing(
    old: Iterable[Condition], rotation: tuple[bool, str] | None, generation: int
) -> list[Condition]:
    if rotation is not None:
        return [_progressing(*rotation, generation)]
    return [replace(one, observed_generation=generation) for one in old if _is_progressing(one)]


def _conditions(reason: Reason, message: str, rest: Reason | None, generation: int) -> Iterator[Condition]:
    yield condition(ConditionType.READY, reason in _READY_REASONS, reason, message, generation=generation)
    if rest is not None:
        kind = ConditionType.HIBERNATED if rest is Reason.HIBERNATED else ConditionType.PAUSED
        yield condition(kind, True, rest, message, generation=generation)
