"""The error that every layer may raise and that the API turns into an RPC status.

This module is below all layers, like the wire messages, so that pure code can name an exact
error text without knowing the transport.
"""

import re
from enum import IntEnum, StrEnum
from typing import ClassVar

__all__ = ["InternalError", "KvError", "ReasonCode", "StatusCode"]


class StatusCode(IntEnum):
    """gRPC status codes (grpc/doc/statuscodes)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class ReasonCode(StrEnum):
    """A machine-readable reason for a refusal.  Released codes and their field names never change.

    Our own messages end with a tag such as ``[reason=LevelDelay delay_s=900 left_s=12]``.  Unlike a gRPC
    trailer, a tag also works in the errors of a Status response and in an exit message. etcd's messages get
    no tag.
    """

    CANNOT_SERVE = "CannotServe"
    COPIED_DATA = "CopiedData"
    LEVEL_DELAY = "LevelDelay"
    MEMORY_FULL = "MemoryFull"
    MEMORY_LOW = "MemoryLow"
    MEMORY_TOO_SMALL = "MemoryTooSmall"
    NOT_ADDED = "NotAdded"
    OTHER_SOURCE = "OtherSource"
    QUOTA_EXCEEDED = "QuotaExceeded"
    SWITCHED = "Switched"

    def tag(self, **numbers: float) -> str:
        fields = "".join(f" {name}={value:.15g}" for name, value in numbers.items())
        return f"[reason={self.value}{fields}]"

    def numbers_in(self, message: str) -> dict[str, float] | None:
        """Return the numbers of this code's tag, or None if the message doesn't have the tag."""
        found = re.search(rf"\[reason={self.value}((?: \w+=-?\d+(?:\.\d+)?(?:e[+-]\d+)?)*)\]", message)
        if found is None:
            return None
        return {name: float(value) for name, value in (field.split("=") for field in found[1].split())}


class KvError(Exception):
    """A request that can't be served; subclasses define the code and the text.

    Clients compare the message, which is ``prefix`` and ``text``, byte by byte.
    """

    # Without ClassVar, subclasses in compiled modules lose their code.
    code: ClassVar[StatusCode] = StatusCode.UNKNOWN
    prefix: ClassVar[str] = "etcdserver: "
    text: ClassVar[str] = "unknown error"

    def __init__(self, text: str | None = None) -> None:
        super().__init__(text if text is not None else self.text)

    @property
    def message(self) -> str:
        """The complete wire message."""
        return f"{self.prefix}{self.args[0]}"

    def without_frames(self) -> "KvError":
        """Return this error without its traceback.  Call this where it is caught for the last time.

        The frames refer to the request, and often to the error itself.  Only the garbage collector, which
        runs rarely, would free that cycle.
        """
        error: BaseException | None = self
        while error is not None:
            error.__traceback__, error = None, error.__context__
        return self


class InternalError(KvError):
    """A request failed unexpectedly; this member's log has the details."""

    prefix = ""  # etcd has no such message
    text = "internal error"
