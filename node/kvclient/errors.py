"""The errors that calls raise: a base class, and subclasses for causes that callers handle.

Servers report the cause only in the error message, so the table at the end maps messages to types.  Any other
message raises a plain `KvClientError`.
"""

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvnode.status import ReasonCode, StatusCode

if TYPE_CHECKING:
    from kvnode.pb import rpc_pb2

__all__ = [
    "AuthenticationFailedError",
    "ClientClosedError",
    "CompactedError",
    "ConnectionFailedError",
    "ForkError",
    "FutureRevisionError",
    "KvClientError",
    "LearnerNotReadyError",
    "LeaseNotFoundError",
    "LockHeldError",
    "LockLostError",
    "LockTimeoutError",
    "MemberNotFoundError",
    "NoLeaderError",
    "NoSpaceError",
    "NotElectedError",
    "NotLeaderError",
    "PermissionDeniedError",
    "QuotaExceededError",
    "SnapshotDamagedError",
    "SnapshotFileError",
    "UnhealthyClusterError",
    "WatchCanceledError",
    "error_from_status",
    "is_temporary",
    "was_refused",
    "without_frames",
]

E = TypeVar("E", bound=BaseException)


class _Picklable(Exception):  # noqa: N818 - not an error itself
    """An error that worker pools can pickle.  Default unpickling would call ``__init__`` with the message."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _restored, (type(self), self.args), self.__dict__


def _restored(kind: type[E], args: tuple[object, ...]) -> E:
    error = kind.__new__(kind)
    error.args = args
    return error


class ForkError(_Picklable, RuntimeError):
    """This process can't use a client, because it was forked while grpc.aio was connected."""

    def __init__(self, *, skipped_hooks: bool = False) -> None:
        super().__init__(
            "this process was forked without Python's fork hooks while a client was connected, and grpc can't"
            " work after that. Start uWSGI with --lazy-apps, or make the first call after the fork"
            if skipped_hooks
            else "this process was forked while kvclient.aio or other code had a grpc.aio channel open, and"
            " grpc can't work after that. Close asynchronous clients before the fork, use the synchronous"
            ' client in the parent, or start processes with multiprocessing.get_context("spawn")'
        )


class ClientClosedError(_Picklable, RuntimeError):
    """The client was closed, before or during the call.

    It is not a `KvClientError`, because retrying the call can't help.  A write that was under way may have
    been applied.
    """

    def __init__(self) -> None:
        super().__init__("the client is closed")


class KvClientError(_Picklable):
    """A call that failed.

    Attributes:
        code: gRPC status code.
        text: The server's message, or the client's if no server answered.
        endpoint: The endpoint that failed; None if it was not a single one.
        is_maybe_applied: Whether the request was a write with an unknown result.  It was sent, so it may have
            been applied, or may be applied later.  The caller has to decide whether to retry it.
        is_temporary: Whether the same call may work later, as after an outage, an overload or a conflict.
        advice: For people: why the user was refused, or what to do.  ``str(error)`` includes it.
    """

    advice = ""

    def __init__(
        self,
        text: str,
        *,
        code: StatusCode = StatusCode.UNKNOWN,
        endpoint: str | None = None,
        is_maybe_applied: bool = False,
    ) -> None:
        super().__init__(text)
        self.text = text
        self.code = code
        self.endpoint = endpoint
        self.is_maybe_applied = is_maybe_applied

    @cached_property  # unlike a property, `update` can set it
    def is_temporary(self) -> bool:
        # The client itself repeats only what the function accepts.  The rest is for the caller to decide.
        return is_temporary(self) or _asks_to_try_again(self)

    def __str__(self) -> str:
        text = f"{self.text} (endpoint {self.endpoint})" if self.endpoint else self.text
        return f"{text}. {self.advice}" if self.advice else text


class ConnectionFailedError(KvClientError):
    """No endpoint could be connected, so nothing was sent."""

    def __init__(self, failures: Sequence[tuple[str, str]]) -> None:
        """``failures``: all endpoints that were tried, each with the reason of its failure."""
        tried = "; ".join(f"{endpoint}: {reason}" for endpoint, reason in failures)
        super().__init__(
            f"cannot connect to {tried}",
            code=StatusCode.UNAVAILABLE,
        )
        self.failures = tuple(failures)


class CompactedError(KvClientError):
    """The requested revision was compacted."""

    def __init__(
        self,
        text: str,
        *,
        code: StatusCode = StatusCode.OUT_OF_RANGE,
        endpoint: str | None = None,
        is_maybe_applied: bool = False,
        compact_revision: int | None = None,
        response: "rpc_pb2.WatchResponse | None" = None,
    ) -> None:
        super().__init__(text, code=code, endpoint=endpoint, is_maybe_applied=is_maybe_applied)
        self.compact_revision = compact_revision
        """The oldest readable revision.  Only watches get it."""
        self.response = response
        """The last response of a watch."""


class FutureRevisionError(KvClientError):
    """The requested revision is above the current one."""


class LeaseNotFoundError(KvClientError):
    """The lease never existed, was revoked, or has expired."""


class MemberNotFoundError(KvClientError):
    """The member doesn't exist, or was removed."""


class LearnerNotReadyError(KvClientError):
    """The learner is too far behind the leader to be promoted."""


class UnhealthyClusterError(KvClientError):
    """The membership change was refused because it would endanger the quorum."""


class NoSpaceError(KvClientError):
    """The database quota is used up; only reads, deletes and compaction are served."""


class QuotaExceededError(KvClientError):
    """The write would exceed the quota of a prefix, and has changed nothing."""

    @property
    def retry_s(self) -> float | None:
        """When to try again if the limit is a rate, else None."""
        return (ReasonCode.QUOTA_EXCEEDED.numbers_in(self.text) or {}).get("retry_s")


class NotLeaderError(KvClientError):
    """Only the leader can do this, and the request went to another member."""


class AuthenticationFailedError(KvClientError):
    """The user or the password is wrong.  The servers don't say which."""


class PermissionDeniedError(KvClientError):
    """The user's roles don't allow the request."""


class WatchCanceledError(KvClientError):
    """The server ended a watch, for the reason in ``text``."""


class LockHeldError(KvClientError):
    """Another session holds the lock."""


class LockTimeoutError(LockHeldError, TimeoutError):
    """Another session still held the lock when the time to wait for it had passed."""


class LockLostError(KvClientError):
    """The session's lease expired while it waited for the lock or held it."""


class NotElectedError(KvClientError):
    """This session is not, or no longer, the leader."""


class NoLeaderError(KvClientError):
    """The election has no leader."""


class SnapshotFileError(Exception):
    """The file or data directory is damaged, not of the expected kind, or can't be written."""


class SnapshotDamagedError(KvClientError):
    """A snapshot doesn't match its checksum, or is truncated."""


_TYPES: Final[dict[str, type[KvClientError]]] = {
    "etcdserver: mvcc: required revision has been compacted": CompactedError,
    "etcdserver: mvcc: required revision is a future revision": FutureRevisionError,
    "etcdserver: mvcc: database space exceeded": NoSpaceError,
    "etcdserver: requested lease not found": LeaseNotFoundError,
    "etcdserver: member not found": MemberNotFoundError,
    "etcdserver: can only promote a learner member which is in sync with leader": LearnerNotReadyError,
    "etcdserver: unhealthy cluster": UnhealthyClusterError,
    "etcdserver: re-configuration failed due to not enough started members": UnhealthyClusterError,
    "etcdserver: not leader": NotLeaderError,
    "etcdserver: permission denied": PermissionDeniedError,
    "etcdserver: authentication failed, invalid user ID or password": AuthenticationFailedError,
}

# Servers send these errors before they propose anything, so a write may be sent to another endpoint.  A
# timeout or "server stopped" is not among them, because the proposal may already be in the leader's log.
_REFUSALS: Final = frozenset(
    {
        "etcdserver: no leader",
        "etcdserver: too many requests",
        "etcdserver: rpc not supported for learner",
    }
)


def error_from_status(
    code: StatusCode, text: str, *, endpoint: str | None, is_maybe_applied: bool = False
) -> KvClientError:
    """Return the typed error for a gRPC status."""
    if code is StatusCode.RESOURCE_EXHAUSTED and ReasonCode.QUOTA_EXCEEDED.numbers_in(text) is not None:
        return QuotaExceededError(text, code=code, endpoint=endpoint)
    return _TYPES.get(text, KvClientError)(
        text, code=code, endpoint=endpoint, is_maybe_applied=is_maybe_applied
    )


def is_temporary(error: KvClientError) -> bool:
    """Whether the same call may succeed once the cluster answers again."""
    is_unanswered = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
    return is_unanswered or error.is_maybe_applied or was_refused(error.text)


def _asks_to_try_again(error: KvClientError) -> bool:
    if isinstance(error, QuotaExceededError):
        return error.retry_s is not None
    return (
        isinstance(error, LockHeldError | LearnerNotReadyError)
        or ReasonCode.LEVEL_DELAY.numbers_in(error.text) is not None
        # Members give a passing shortage of memory the same code as a lasting one, and no tag.
        or (error.code is StatusCode.RESOURCE_EXHAUSTED and "; try again" in error.text)
    )


def was_refused(text: str) -> bool:
    """Whether the server refused the request before doing anything, so that it may be retried."""
    return text in _REFUSALS


def without_frames(error: E) -> E:
    """Remove the error's traceback and causes, and return the error.

    Their frames can keep a grpc call alive, and with it grpc's threads.  A child that is forked while those
    threads run can't use grpc.
    """
    error.__traceback__ = error.__context__ = error.__cause__ = None
    return error


def as_client_error(error: Exception) -> KvClientError:
    """Wrap any error as a `KvClientError`, the type that ``error`` of a watch or a view promises."""
    if isinstance(error, KvClientError):
        return error
    wrapper = KvClientError(f"{type(error).__name__}: {error}")
    wrapper.__cause__ = error
    return wrapper
