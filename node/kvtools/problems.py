"""Collects what members know about those that can't serve, for `kvctl status` and the console."""

import asyncio
from collections.abc import Sequence

from kvclient._services.client import Client
from kvclient.errors import KvClientError

__all__ = ["problems_by_member"]


async def problems_by_member(
    client: Client, endpoints: Sequence[str], timeout_s: float | None = None
) -> dict[int, list[str]]:
    """Ask each endpoint.  A member that sends its clients away answers no call, but its peers know why."""

    async def ask(endpoint: str) -> dict[int, str]:
        try:
            return await client.cluster.problems(endpoint=endpoint, timeout_s=timeout_s)
        except KvClientError:  # also from etcd
            return {}

    answers = await asyncio.gather(*map(ask, endpoints))
    found: dict[int, list[str]] = {}
    for member_id, text in sorted({problem for answer in answers for problem in answer.items()}):
        found.setdefault(member_id, []).append(text)
    return found
