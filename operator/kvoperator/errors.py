"""The operator's errors, grouped by what the caller can do about them.

OperatorError
  KubeError               a call to the Kubernetes API failed
    KubeNotFoundError     404
    KubeConflictError     409: the object has changed; observe again
    KubeRefusedError      400, 403, 422: the same request will be refused again
      LimitError          an object is larger or deeper than the operator reads
    KubeUnavailableError  no answer, 429, 5xx: try again later
  MemberError             a call to the members failed
    MemberNotReadyError   a learner has not caught up yet; ask again
    MemberRefusedError    the members refuse the change
    SecretMissingError    a Secret for connecting to them is missing or incomplete
  LeadershipLostError     this process may no longer act
"""

__all__ = [
    "KubeConflictError",
    "KubeError",
    "KubeNotFoundError",
    "KubeRefusedError",
    "KubeUnavailableError",
    "LeadershipLostError",
    "LimitError",
    "MemberError",
    "MemberNotReadyError",
    "MemberRefusedError",
    "OperatorError",
    "SecretMissingError",
]


class OperatorError(Exception):
    """Base class of the operator's own errors."""


class KubeError(OperatorError):
    """The Kubernetes API did not carry out a request. ``code`` is the HTTP status, or 0 without an answer."""

    def __init__(self, message: str, *, code: int) -> None:
        super().__init__(message)
        self.code = code


class KubeNotFoundError(KubeError):
    """The object doesn't exist, or has another uid."""


class KubeConflictError(KubeError):
    """A precondition (uid, resourceVersion) did not hold."""


class KubeRefusedError(KubeError):
    """The request is invalid or not allowed."""


class LimitError(KubeRefusedError):
    """The object exists, but exceeds a limit of `clients.intake`."""


class KubeUnavailableError(KubeError):
    """The request got no clear answer. It may have been carried out."""


class MemberError(OperatorError):
    """The members could not be reached, or failed."""


class MemberNotReadyError(MemberError):
    """The members don't promote this learner yet."""


class MemberRefusedError(MemberError):
    """The members refuse the change, for example because it would endanger the quorum."""


class SecretMissingError(MemberError):
    """A Secret that the operator needs to connect doesn't exist, or lacks a key."""


class LeadershipLostError(OperatorError):
    """Another process holds the Lease, or the Lease could not be confirmed in time."""
