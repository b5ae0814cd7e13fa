"""Errors of following."""

from kvnode.pb.follow_pb2 import FollowState

__all__ = ["FollowError", "SwitchedError"]


class FollowError(Exception):
    """The cluster can't follow or switch, and trying again at once is of no use.  The message says why."""


class SwitchedError(Exception):
    """The cluster has switched, so the follower's work is over."""

    def __init__(self, state: FollowState) -> None:
        super().__init__("the cluster has switched")
        self.state = state
