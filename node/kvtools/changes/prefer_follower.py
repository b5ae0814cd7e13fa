"""Moves a backup's load from the leader, which limits a cluster's speed, to a follower."""

import asyncio
from contextlib import suppress
from typing import Final

from kvclient._services.client import Client
from kvclient.errors import KvClientError

__all__ = ["spare_leader"]

#: A member that hangs delays the backup by this much.
_TIMEOUT_S: Final = 2.0


async def spare_leader(client: Client, timeout_s: float = _TIMEOUT_S) -> None:
    """Have the client's next calls go to a voting follower, if one answers."""

    async def is_follower(endpoint: str) -> bool:
        with suppress(KvClientError):
            status = await client.maintenance.status(endpoint, timeout_s=timeout_s)
            return status.leader not in (0, status.header.member_id) and not status.isLearner
        return False

    if len(endpoints := client.endpoints) == 1:
        return
    answers = await asyncio.gather(*map(is_follower, endpoints))
    if any(answers):
        # `avoid_endpoint` advances the client to the next endpoint, but only if it is given the current one.
        # Go through the list twice: the first pass may wrap the client around to the first endpoint, which
        # may not be a follower either.
        for endpoint, is_voting_follower in 2 * list(zip(endpoints, answers, strict=True)):
            if not is_voting_follower:
                client.avoid_endpoint(endpoint)
