"""Errors that a member returns when it can't carry out a request, and its exit statuses."""

from kvnode.status import KvError, StatusCode

__all__ = [
    "BadLeaderTransfereeError",
    "DiskFullError",
    "DiskStalledError",
    "ExitCode",
    "LeaderChangedError",
    "LeaderFailureTimeoutError",
    "LearnerNotReadyError",
    "LostWritesError",
    "NoLeaderError",
    "NotEnoughStartedMembersError",
    "NotLeaderError",
    "OverloadedError",
    "RequestTimeoutError",
    "StartError",
    "StoppedError",
    "TooManyRequestsError",
    "UnhealthyClusterError",
]


class RequestTimeoutError(KvError):
    """The cluster did not decide in time; the request may still take effect."""

    code = StatusCode.UNAVAILABLE
    text = "request timed out"


class LeaderFailureTimeoutError(KvError):
    """The request timed out, and a leader was lost while it waited."""

    code = StatusCode.UNAVAILABLE
    text = "request timed out, possibly due to previous leader failure"


class DiskStalledError(KvError):
    """This member can't carry out the request until its disk answers again; others can."""

    code = StatusCode.UNAVAILABLE
    text = "disk stalled"


class DiskFullError(KvError):
    """Maintenance was refused, because it would use up the disk."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "the disk is too full"


class NoLeaderError(KvError):
    """The request needs a leader, and this member knows none."""

    code = StatusCode.UNAVAILABLE
    text = "no leader"


class LeaderChangedError(KvError):
    """The leader that should have answered is no longer leader."""

    code = StatusCode.UNAVAILABLE
    text = "leader changed"


class StoppedError(KvError):
    """This member is shutting down."""

    code = StatusCode.UNAVAILABLE
    text = "server stopped"


class TooManyRequestsError(KvError):
    """More requests are waiting than this member keeps in memory."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "too many requests"


class OverloadedError(KvError):
    """A retryable form of ``TooManyRequestsError``, for logins and streams.

    Watches need both, and must survive an overload.  The code is Unavailable, because etcd's Go and Java
    clients close a watch permanently after ResourceExhausted.  The text differs from etcd's, because the Go
    client also closes a watch if logins keep failing with a known etcd message, whatever the code.
    """

    code = StatusCode.UNAVAILABLE
    text = "too many requests; try again"


class NotLeaderError(KvError):
    """Only the leader can do this."""

    code = StatusCode.FAILED_PRECONDITION
    text = "not leader"


class BadLeaderTransfereeError(KvError):
    """Leadership can go only to a voter of the cluster."""

    code = StatusCode.FAILED_PRECONDITION
    text = "bad leader transferee"


class NotEnoughStartedMembersError(KvError):
    """The change would leave fewer started voters than a quorum."""

    code = StatusCode.FAILED_PRECONDITION
    text = "re-configuration failed due to not enough started members"


class UnhealthyClusterError(KvError):
    """Too few members are reachable for a change of membership to be safe."""

    code = StatusCode.UNAVAILABLE
    text = "unhealthy cluster"


class LearnerNotReadyError(KvError):
    """The learner lags too far behind the leader to vote."""

    code = StatusCode.FAILED_PRECONDITION
    text = "can only promote a learner member which is in sync with leader"


class ExitCode:
    """Exit statuses of ``kvnode``; an operator acts on them."""

    OK = 0
    OTHER = 1
    CONFIG = 2
    #: The directory is empty, but the cluster knows this member: its disk is gone.
    LOST = 10
    #: The directory has another cluster's or another member's data.
    FOREIGN = 11
    #: This member was removed from the cluster and will never be let back in.
    REMOVED = 12
    #: A checksum or an invariant of the stored data failed.
    DAMAGED = 13
    ADDRESS_IN_USE = 14


class StartError(Exception):
    """The member can't start or go on; the process prints this sentence and ends with ``exit_code``."""

    def __init__(self, sentence: str, *, exit_code: int = ExitCode.OTHER) -> None:
        super().__init__(sentence)
        self.exit_code = exit_code


class LostWritesError(StartError):
    """The status isn't that of damage, because an operator would then delete the data."""

    def __init__(self, evidence: str) -> None:
        super().__init__(
            f"this member has writes that the cluster lacks: {evidence}. Other members must have lost their"
            " data, so keep this data directory. To continue with its data, stop all members, start this one"
            " with --force-new-cluster, and add the others again. To give those writes up, remove this"
            " member, and add it again with an empty directory"
        )
