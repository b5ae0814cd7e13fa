"""Errors that the services raise themselves.

Texts and codes are etcd's (its ``rpctypes`` error table): clients compare them byte by byte.
"""

from collections.abc import Awaitable, Collection
from typing import TypeVar

from kvnode.api.port import RpcError
from kvnode.server.errors import OverloadedError, TooManyRequestsError
from kvnode.server.memory.limit import MemoryBudgetError
from kvnode.status import KvError, StatusCode

__all__ = [
    "BadMemberUrlsError",
    "LearnerNotSupportedError",
    "RequestTooLargeError",
    "WrongVersionFormatError",
    "after_write",
    "malformed_message",
    "retryable_if_overloaded",
    "unknown_method",
]

ResultT = TypeVar("ResultT")


class LearnerNotSupportedError(KvError):
    """A learner answers only requests that need no vote: Status, serializable Range, Snapshot."""

    code = StatusCode.FAILED_PRECONDITION
    text = "rpc not supported for learner"


class RequestTooLargeError(KvError):
    """The request would make a log entry above ``--max-request-bytes``."""

    code = StatusCode.INVALID_ARGUMENT
    text = "request is too large"


class WrongVersionFormatError(KvError):
    """The target of a downgrade is not a version number."""

    code = StatusCode.INVALID_ARGUMENT
    text = "wrong downgrade target version format"


class BadMemberUrlsError(KvError):
    """Nobody could reach a member at these peer URLs."""

    code = StatusCode.INVALID_ARGUMENT
    text = "given member URLs are invalid"


def unknown_method(path: str, services: Collection[str]) -> str:
    """Return grpc-go's text, which its clients look for in tests and logs."""
    service, _, method = path.removeprefix("/").partition("/")
    if service in services:
        return f"unknown method {method} for service {service}"
    return f"unknown service {service}"


def malformed_message(error: Exception) -> RpcError:
    """Return grpc-go's error for a stream's message that can't be parsed."""
    return RpcError(StatusCode.INTERNAL, f"grpc: failed to unmarshal the received message: {error}")


async def retryable_if_overloaded(work: Awaitable[ResultT]) -> ResultT:
    """Await work on which a watch depends.  If a queue is full, raise the error that etcd's clients retry."""
    try:
        return await work
    except TooManyRequestsError:
        raise OverloadedError from None


def after_write(error: KvError, revision: int) -> KvError:
    """Return the error for an answer that could not be built or sent.

    ``revision`` is the revision of the applied write, or 0 for a read.  The error names it, so that the
    client doesn't retry the write.
    """
    if not revision:
        return error
    code = MemoryBudgetError.code if isinstance(error, MemoryBudgetError) else error.code
    return RpcError(
        code, f"the write was applied at revision {revision}, but its answer failed: {error.message}"
    )
