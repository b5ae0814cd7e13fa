"""Carries out one change of a lane, and records the outcome."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import Manifest
from kvoperator.cluster.memory import PassHistory, Refusal
from kvoperator.cluster.plan.changes import Change
from kvoperator.cluster.plan.decision import REQUEUE_ACTED_S, Context
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    MemberError,
    MemberNotReadyError,
    MemberRefusedError,
)
from kvoperator.model.actions import ResizeClaim

__all__ = ["RETRY_CONFLICT_S", "RETRY_UNAVAILABLE_S", "SERIAL", "Executor", "is_refusal", "key_of"]

logger = logging.getLogger(__name__)

SERIAL: Final = "serial"
"""The name of the lane for members, pods and volumes."""

RETRY_CONFLICT_S: Final = 0.2
RETRY_UNAVAILABLE_S: Final = 2.0
_RETRY_NOT_READY_S: Final = 0.5
_RETRY_REFUSED_S: Final = 10.0
_RETRY_RESIZE_S: Final = 30.0
_RETRY_BEST_EFFORT_S: Final = 60.0

_Act = Callable[[Any, Context, Tools], Awaitable[Sequence[Event]]]


def is_refusal(error: KubeError) -> bool:
    """Whether a person must look into the error. Code 500 may mean that an admission webhook is down.

    429, 503 and 504 only mean that the API server is busy or restarts.
    """
    return isinstance(error, KubeRefusedError) or error.code == 500


def key_of(cluster: Manifest) -> str:
    return f"{cluster['metadata']['namespace']}/{cluster['metadata']['name']}"


@dataclass(frozen=True, slots=True)
class Executor:
    """Acts for one lane of one cluster."""

    tools: Tools
    cluster: Manifest
    memory: PassHistory
    lane: str

    async def execute(self, act: _Act, change: Change[Any], context: Context) -> float:
        """Make the change. Return the seconds until the lane can go on."""
        tools = self.tools
        memory = self.memory
        log_fields = {"cluster": key_of(self.cluster)}
        await tools.guard.confirm(is_harmless=change.is_brief and not change.needs_recheck)
        logger.info("acting", extra={**log_fields, "action": change.description})
        try:
            events = await act(change.action, context, tools)
        except MemberNotReadyError:
            self._count(change, "not_ready")
            return _RETRY_NOT_READY_S
        except (KubeConflictError, KubeNotFoundError) as error:
            self._count(change, "conflict")
            logger.info(
                "skipped an action: the object has changed", extra={**log_fields, "error": str(error)}
            )
            return RETRY_CONFLICT_S
        except (MemberError, KubeError) as error:
            memory.attempts[self.lane].note_failure(change, tools.clock())
            if isinstance(error, KubeError) and is_refusal(error):
                self._count(change, "refused")
                if change.is_best_effort:
                    return await self._do_without(change, error)
                logger.error("the API server refused an action", extra={**log_fields, "error": str(error)})
                return self._note_refusal(change, error, context)
            self._count(change, "failed")
            logger.warning(
                "an action failed; will retry",
                extra={**log_fields, "action": change.description, "error": str(error)},
            )
            if isinstance(error, MemberRefusedError):
                await self.warn_once("MembersRefused", f"{change.description}: {error}")
            return RETRY_UNAVAILABLE_S
        # Start the backoff only after a success, so that a lost request can be retried at once.
        memory.attempts[self.lane].note_success(change, tools.clock())
        refusal = memory.refusals.get(self.lane)
        if refusal is not None and refusal.change.action == change.action:
            del memory.refusals[self.lane]
        if isinstance(change.action, ResizeClaim):
            memory.refused_resizes.pop(change.action.uid, None)
        memory.reported.pop(self.lane, None)
        self._count(change, "done")
        for event in events:
            await tools.events.post(self.cluster, event)
        return REQUEUE_ACTED_S

    async def warn_once(self, reason: str, message: str, subject: str = "") -> None:
        """Post a warning Event, unless it is the same as the previous warning of the subject, or the lane.

        Members refuse changes for some seconds after every restart, and each retry would otherwise post an
        Event.
        """
        if self.memory.reported.get(subject or self.lane) != message:
            self.memory.reported[subject or self.lane] = message
            await self.tools.events.post(self.cluster, Event(reason=reason, message=message, is_warning=True))

    async def _do_without(self, change: Change[Any], error: KubeError) -> float:
        self.memory.attempts[self.lane].back_off(change, self.tools.clock() + _RETRY_BEST_EFFORT_S)
        message = f"{change.description}: {error}"
        logger.warning(
            "the API server refused an action", extra={"cluster": key_of(self.cluster), "error": message}
        )
        await self.warn_once("Refused", message, change.subject)
        return REQUEUE_ACTED_S

    def _note_refusal(self, change: Change[Any], error: KubeError, context: Context) -> float:
        """Record that the API server has refused the change. Return the seconds until the lane can go on."""
        memory = self.memory
        action = change.action
        now_s = self.tools.clock()
        if isinstance(action, ResizeClaim) and isinstance(error, KubeRefusedError):
            memory.refused_resizes[action.uid] = (context.spec.storage_size, str(error), now_s)
            memory.attempts[self.lane].back_off(change, now_s + _RETRY_RESIZE_S)
            return RETRY_CONFLICT_S
        memory.refusals[self.lane] = Refusal(change, str(error))
        is_persistent = change.is_optional or isinstance(error, KubeRefusedError)
        retry_s = _RETRY_REFUSED_S if is_persistent else RETRY_UNAVAILABLE_S
        if self.lane == SERIAL and not change.is_optional:
            return retry_s  # the later steps depend on this one
        memory.attempts[self.lane].back_off(change, now_s + retry_s)
        return REQUEUE_ACTED_S

    def _count(self, change: Change[Any], outcome: str) -> None:
        self.tools.metrics.actions.labels(type(change.action).__name__, outcome).inc()
