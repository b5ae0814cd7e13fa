"""Errors of a standby cluster that copies a source, and of its switch: the takeover from that source."""

from kvnode.pb.follow_pb2 import FollowState

__all__ = ["FollowError", "OtherSourceError", "SwitchedError"]


class FollowError(Exception):
    """The cluster can't follow or switch, and an immediate retry won't help.  The message says why."""


class OtherSourceError(FollowError):
    """The source is not proven to have the same history as the standby's copy.  The standby stores this."""

    #: The stored text begins with this.
    CODE = FollowState.Verdict.Name(FollowState.OTHER_HISTORY)

    def __init__(self, reason: str, *, replaceable_at: int = 0) -> None:
        advice = "start with a new cluster"
        if replaceable_at:
            advice = f"give the copy up with --replace-copy-at={replaceable_at} (spec.follow.replaceCopyAt)"
        super().__init__(f"{self.CODE}: {reason}.  The copy is kept.  To follow this source, {advice}")


class SwitchedError(Exception):
    """The standby has taken over, so the follower (the process that copies the source) is done."""

    def __init__(self, state: FollowState) -> None:
        super().__init__("the cluster has switched")
        self.state = state
