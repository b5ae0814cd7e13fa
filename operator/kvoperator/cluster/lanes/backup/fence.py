"""Fences a cluster that its standby has replaced, and lifts that fence once the standby is gone or ignored.

A closed Service doesn't stop connections that are open, or clients that name pods.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from kvoperator.cluster.plan.changes import Change
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.closure import replacing_standbys
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.model.conditions import Condition
from kvoperator.model.fence import OwnFence
from kvoperator.model.follow import is_following

__all__ = ["SetFence", "fence_changes", "fencing_archives"]


@dataclass(frozen=True, slots=True)
class SetFence:
    fence: OwnFence | None
    """None lifts the operator's fence."""


def fencing_archives(context: Context) -> list[str]:
    """The archives that a stored fence of 0.11.0 names. It stays until the owner ignores them."""
    backup, fence = context.spec.backup, context.observed.own_fence
    if backup is None or fence is None or fence.evidence != "archive":
        return []
    return [name for name in fence.successors if name not in backup.ignored_archives]


def fence_changes(context: Context, sole_writer: Sequence[Condition]) -> Iterator[Change[SetFence]]:
    observed = context.observed
    if context.view.membership is None or context.mode is not Mode.SERVING:
        return
    if is_following(context.spec.follow, observed.status):  # it takes no writes of its own
        return
    standbys = replacing_standbys(observed)
    if observed.own_fence and not (standbys or fencing_archives(context)):
        yield _change(None, "lift the fence, so that the cluster takes writes again")
    elif standbys and sole_writer and not observed.is_fenced:
        fence = OwnFence("standby", standbys)
        yield _change(fence, "stop the writes, because another cluster has replaced this one")


def _change(fence: OwnFence | None, description: str) -> Change[SetFence]:
    return Change(action=SetFence(fence), subject="fence", description=description, needs_recheck=True)
