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
    """Have the client's next calls go to a voting follower that serves, or else to the leader."""

    async def merit(endpoint: str) -> int:
        with suppress(KvClientError):
            status = await client.maintenance.status(endpoint, timeout_s=timeout_s)
            if status.leader and not status.isLearner:
                # It may hear the leader and still get no entries.  A linearizable read tells.
                await client.cluster.list_members(endpoint=endpoint, timeout_s=timeout_s)
                return 1 if status.leader == status.header.member_id else 2
        return 0

    if len(endpoints := client.endpoints) == 1:
        return
    merits = await asyncio.gather(*map(merit, endpoints))
    # `avoid_endpoint` advances the client to the next endpoint, but only if it is given the current one.
    # Go through the list twice: the first pass may wrap the client around to the first endpoint, which
    # may not be the best either.
    for endpoint, own_merit in 2 * list(zip(endpoints, merits, strict=True)):
        if own_merit < max(merits):
            client.avoid_endpoint(endpoint)
