"""Starts a pass early when a member stops serving. No Kubernetes object shows that, and passes cost more."""

import asyncio
from contextlib import suppress

from kvoperator.base.kind import Tools
from kvoperator.cluster.act import healthy_endpoints
from kvoperator.cluster.plan.decision import REQUEUE_IDLE_S, Context
from kvoperator.errors import OperatorError

__all__ = ["start_lookout"]


def start_lookout(context: Context, tools: Tools) -> asyncio.Task[None] | None:
    """Watch the healthy voters until the next pass is due, if their clients could go elsewhere."""
    wake, endpoints = tools.wake_cluster, healthy_endpoints(context)
    namespace, name, spec = context.observed.namespace, context.observed.name, context.spec
    if wake is None or len(endpoints) < 3:
        return None

    async def look() -> None:
        with suppress(OperatorError, OSError):
            async with asyncio.timeout(REQUEUE_IDLE_S):
                await (await tools.connect(namespace, spec)).until_one_fails(endpoints)
            wake((namespace, name))

    return asyncio.create_task(look())
