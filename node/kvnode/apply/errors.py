"""Errors for refused requests, from checks before a proposal and from the state machine.

Codes and texts are etcd's.  Errors of revisions and leases are in ``kvnode.mvcc.errors`` and
``kvnode.lease.errors``.
"""

from kvnode.status import KvError, ReasonCode, StatusCode

__all__ = [
    "ApplyError",
    "CorruptClusterError",
    "DowngradeInProgressError",
    "DuplicateKeyError",
    "InvalidDowngradeTargetError",
    "InvalidQuotaError",
    "InvalidSortOptionError",
    "KeyNotFoundError",
    "KeyNotProvidedError",
    "LeaseProvidedError",
    "MalformedCommandError",
    "MemberIdExistsError",
    "MemberNotFoundError",
    "MemberNotLearnerError",
    "NoSpaceError",
    "NotEnoughVotersError",
    "PeerUrlExistsError",
    "QuotaExceededError",
    "ReaderPromotionError",
    "ResponseTooLargeError",
    "TooManyLearnersError",
    "TooManyOpsError",
    "UnknownAlarmError",
    "ValueProvidedError",
]


class ApplyError(KvError):
    """The state machine, or a check before the proposal, refused a request."""


class KeyNotProvidedError(ApplyError):
    """The key is empty."""

    code = StatusCode.INVALID_ARGUMENT
    text = "key is not provided"


class KeyNotFoundError(ApplyError):
    """``ignore_value`` or ``ignore_lease`` on a missing key; also an empty operation in a txn."""

    code = StatusCode.INVALID_ARGUMENT
    text = "key not found"


class ValueProvidedError(ApplyError):
    """``ignore_value`` together with a value."""

    code = StatusCode.INVALID_ARGUMENT
    text = "value is provided"


class LeaseProvidedError(ApplyError):
    """``ignore_lease`` together with a lease."""

    code = StatusCode.INVALID_ARGUMENT
    text = "lease is provided"


class TooManyOpsError(ApplyError):
    """A txn has more operations than ``--max-txn-ops`` allows."""

    code = StatusCode.INVALID_ARGUMENT
    text = "too many operations in txn request"


class ResponseTooLargeError(ApplyError):
    """A txn was applied, but its ranges are larger than one response may be."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "response is too large, although the txn was applied"


class DuplicateKeyError(ApplyError):
    """One execution path of a txn would write a key twice."""

    code = StatusCode.INVALID_ARGUMENT
    text = "duplicate key given in txn request"


class InvalidSortOptionError(ApplyError):
    """A sort order or target outside the enum."""

    code = StatusCode.INVALID_ARGUMENT
    text = "invalid sort option"


class MalformedCommandError(ApplyError):
    """A command can't be decoded.  It changes nothing on any member."""

    code = StatusCode.INVALID_ARGUMENT
    text = "malformed request"


class UnknownAlarmError(ApplyError):
    """The alarm type is unknown."""

    code = StatusCode.INVALID_ARGUMENT
    text = "unknown alarm type"


class NoSpaceError(ApplyError):
    """The NOSPACE alarm is raised, so requests that would add data are refused."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "mvcc: database space exceeded"


class QuotaExceededError(ApplyError):
    """A write would exceed the quota of a prefix.  etcd has no such error."""

    code = StatusCode.RESOURCE_EXHAUSTED
    prefix = "quota exceeded: "

    def __init__(self, text: str, **numbers: float) -> None:
        super().__init__(f"{text} {ReasonCode.QUOTA_EXCEEDED.tag(**numbers)}")


class InvalidQuotaError(ApplyError):
    """A rule for a quota can't be set."""

    code = StatusCode.INVALID_ARGUMENT
    prefix = "invalid quota: "


class CorruptClusterError(ApplyError):
    """The CORRUPT alarm is raised, and no majority is known to have the right data.  Writes are refused."""

    code = StatusCode.DATA_LOSS
    text = "corrupt cluster"


class MemberNotFoundError(ApplyError):
    """The ID belongs to no member, or to a removed one, whose ID can't be used again."""

    code = StatusCode.NOT_FOUND
    text = "member not found"


class MemberIdExistsError(ApplyError):
    """Another member already has this ID."""

    code = StatusCode.FAILED_PRECONDITION
    text = "member ID already exist"


class PeerUrlExistsError(ApplyError):
    """Another member already has one of the peer URLs."""

    code = StatusCode.FAILED_PRECONDITION
    text = "Peer URLs already exists"


class MemberNotLearnerError(ApplyError):
    """Only a learner can be promoted."""

    code = StatusCode.FAILED_PRECONDITION
    text = "can only promote a learner member"


class ReaderPromotionError(ApplyError):
    """Promotion of a reader, which is a permanent learner. etcd's tools can't tell the two apart."""

    code = StatusCode.FAILED_PRECONDITION
    text = "a reader never votes and can't be promoted; remove it and add a voter"


class TooManyLearnersError(ApplyError):
    """The cluster already has ``--max-learners`` learners."""

    code = StatusCode.FAILED_PRECONDITION
    text = "too many learner members in cluster"


class NotEnoughVotersError(ApplyError):
    """The change would leave no voter."""

    code = StatusCode.FAILED_PRECONDITION
    text = "re-configuration failed due to not enough started members"


class InvalidDowngradeTargetError(ApplyError):
    """A cluster can only be downgraded by one minor version at a time."""

    code = StatusCode.INVALID_ARGUMENT
    text = "invalid downgrade target version"


class DowngradeInProgressError(ApplyError):
    """The current downgrade has to finish or be cancelled before the next."""

    code = StatusCode.FAILED_PRECONDITION
    text = "cluster has a downgrade job in progress"
