"""Fences a cluster that another one has replaced, and lifts that fence once the evidence is gone or ignored.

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

__all__ = ["SetFence", "fence_changes"]


@dataclass(frozen=True, slots=True)
class SetFence:
    fence: OwnFence | None
    """None lifts the operator's fence."""


def fence_changes(
    context: Context, successors: Sequence[str], sole_writer: Sequence[Condition]
) -> Iterator[Change[SetFence]]:
    """``successors`` are the archives of the clusters that were restored in this one's place."""
    observed = context.observed
    if context.view.membership is None or context.mode is not Mode.SERVING:
        return
    if is_following(context.spec.follow, observed.status):  # it takes no writes of its own
        return
    standbys = replacing_standbys(observed)
    if observed.own_fence and not (successors or standbys):
        yield _change(None, "lift the fence, so that the cluster takes writes again")
    elif (successors or standbys) and sole_writer and not observed.is_fenced:
        fence = OwnFence("standby", standbys) if standbys else OwnFence("archive", tuple(successors))
        yield _change(fence, "stop the writes, because another cluster has replaced this one")


def _change(fence: OwnFence | None, description: str) -> Change[SetFence]:
    return Change(action=SetFence(fence), subject="fence", description=description, needs_recheck=True)
