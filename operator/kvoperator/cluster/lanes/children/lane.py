"""Applies the ServiceAccount, Services, disruption budget and NetworkPolicy that `plan` asks for."""

from typing import Final

from kvoperator.clients.kube import KubeReader
from kvoperator.cluster.act import act_on_cluster
from kvoperator.cluster.lanes.children.plan import ChildAction, plan_children
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context

__all__ = ["LANE"]


async def _propose(context: Context, _kube: KubeReader) -> Proposal[ChildAction]:
    return plan_children(context)


LANE: Final[Lane[ChildAction]] = Lane(propose=_propose, act=act_on_cluster)
