"""Quorum arithmetic: which membership changes leave a quorum of healthy members.

A member that did not answer counts as not healthy. The members make the same check themselves, so a bug in
one of the two does not break the quorum.
"""

from collections.abc import Collection, Set

from kvoperator.model.observed import MemberId

__all__ = ["can_promote", "can_remove", "has_quorum", "quorum_of", "tolerates_restart"]


def quorum_of(voters: int) -> int:
    return voters // 2 + 1


def has_quorum(voters: Collection[MemberId], healthy: Set[MemberId]) -> bool:
    return bool(voters) and sum(voter in healthy for voter in voters) >= quorum_of(len(voters))


def can_remove(target: MemberId, voters: Collection[MemberId], healthy: Set[MemberId]) -> bool:
    """Whether the voters can agree on removing ``target``, and still have a quorum without it."""
    if not has_quorum(voters, healthy):
        return False
    return has_quorum([voter for voter in voters if voter != target], healthy)


def can_promote(learner: MemberId, voters: Collection[MemberId], healthy: Set[MemberId]) -> bool:
    """Whether the voters can agree on promoting ``learner``, and have a quorum afterwards."""
    return learner in healthy and has_quorum(voters, healthy) and has_quorum([*voters, learner], healthy)


def tolerates_restart(target: MemberId, voters: Collection[MemberId], healthy: Set[MemberId]) -> bool:
    """Whether a quorum stays healthy while ``target`` restarts."""
    others = sum(voter in healthy for voter in voters if voter != target)
    return others >= quorum_of(len(voters))
