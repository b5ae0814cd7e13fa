"""One-time requests: annotations by which a user names a member to replace or to recover from.

A request either becomes the current operation or is refused. In both cases the operator removes the
annotation and records it (`model.requests`). Before that, it writes the operation to the status, so that no
request is lost.
"""

from dataclasses import dataclass
from typing import Final

from kvoperator.cluster.plan.decision import KEEP, Context, Decision, act
from kvoperator.model.actions import ConsumeAnnotation
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ordinal_of
from kvoperator.model.status import Operation, OperationType, Step

__all__ = ["Request", "accept", "give_up", "operation_in_progress", "refuse", "request_of"]

_MAX_VALUE_LENGTH: Final = 80
"""Messages show at most this many characters of an annotation's value. No pod name is longer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    annotation: str
    value: str
    operation_type: OperationType
    """The operation that the request starts."""
    ordinal: int | None
    """None if the value doesn't look like a member's name."""

    def __str__(self) -> str:
        value = self.value if len(self.value) <= _MAX_VALUE_LENGTH else f"{self.value[:_MAX_VALUE_LENGTH]}..."
        return f"{self.annotation}={value}"


def request_of(context: Context, annotation: str, operation_type: OperationType) -> Request | None:
    value = context.observed.requests.get(annotation)
    if value is None:
        return None
    return Request(
        annotation=annotation,
        value=value,
        operation_type=operation_type,
        ordinal=ordinal_of(context.observed.name, value),
    )


def operation_in_progress(context: Context, request: Request) -> Operation | None:
    """The current operation, if it has the request's type and has begun.

    An operation at the step REQUESTED is ignored, because it is safe to overwrite. Either this same request
    created it and the operator crashed before removing the annotation, or it comes from an older request that
    this one supersedes.
    """
    operation = context.operation
    if operation is None or operation.type is not request.operation_type or operation.step is Step.REQUESTED:
        return None
    return operation


def accept(
    context: Context, request: Request, ordinal: int, *, reason: Reason, member_id: int | None = None
) -> Decision:
    """Make the request the current operation."""
    operation = Operation(
        type=request.operation_type,
        ordinal=ordinal,
        step=Step.REQUESTED,
        started_s=int(context.now_s),
        deadline_s=int(context.now_s) + context.spec.progress_deadline_s,
        member_id=member_id,
        message="requested by annotation",
    )
    consume = ConsumeAnnotation(name=request.annotation, value=request.value)
    return act(consume, f"accepted {request}", reason=reason, operation=operation)


def refuse(context: Context, request: Request, why: str) -> Decision:
    """Drop the request and tell the user why."""
    message = f"{request} is refused: {why}"
    operation = context.operation
    is_withdrawn = (
        operation is not None
        and operation.type is request.operation_type
        and operation.step is Step.REQUESTED
    )
    return act(
        ConsumeAnnotation(name=request.annotation, value=request.value, refusal=message),
        message,
        # Clear the operation if this request has already created it. Otherwise the next pass would begin it.
        operation=None if is_withdrawn else KEEP,
    )


def give_up(context: Context, annotation: str, ordinal: int, why: str) -> Decision:
    """Drop an accepted request that can't be carried out, and tell the user."""
    message = f"{annotation}={context.pod_name(ordinal)} {why}"
    return act(ConsumeAnnotation(name=annotation, value=None, refusal=message), message, operation=None)
