"""Errors of the multi-version store, with etcd's codes and texts."""

from kvnode.status import KvError, StatusCode

__all__ = [
    "CompactedError",
    "FutureRevisionError",
    "MvccError",
    "UnloadedError",
    "WatchIdInUseError",
    "WatchRangeEmptyError",
]


class MvccError(KvError):
    """The store can't serve the requested revision or range."""


class CompactedError(MvccError):
    """The revision is below the compact revision, so its records may have been deleted."""

    code = StatusCode.OUT_OF_RANGE
    text = "mvcc: required revision has been compacted"


class FutureRevisionError(MvccError):
    """The revision is above the current one."""

    code = StatusCode.OUT_OF_RANGE
    text = "mvcc: required revision is a future revision"


class WatchRangeEmptyError(MvccError):
    """A watch has ``key >= range_end``.  Sent as a cancel reason, without the ``etcdserver:`` prefix."""

    code = StatusCode.INVALID_ARGUMENT
    text = "mvcc: watcher range is empty"


class WatchIdInUseError(MvccError):
    """The client chose a watch ID that its stream already uses.  Sent as a cancel reason."""

    code = StatusCode.INVALID_ARGUMENT
    text = "mvcc: duplicate watch ID provided on the WatchStream"


class UnloadedError(KvError):
    """The state was unloaded, to free its memory for the snapshot that replaces it."""

    code = StatusCode.UNAVAILABLE
    text = "this member is loading a snapshot"
