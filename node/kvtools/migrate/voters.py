"""Keeps `kvctl migrate` connected to a voting member of the standby, the cluster that it replicates into.

Every client write to the standby waits until `kvctl migrate` has forwarded it to the source cluster and
replicated the result.  A reader (a non-voting replica) may lag, so a connection to it could delay all writes.
"""

from kvclient._services.client import Client

__all__ = ["prefer_voter"]


async def prefer_voter(client: Client) -> None:
    """Advance the client to the next endpoint that is not a reader.  Try each endpoint at most once."""
    for _turn in client.endpoints[1:]:
        async with client.open_channel() as (_, endpoint):
            if not (await client.maintenance.status(endpoint)).isReader:
                return
        client.avoid_endpoint(endpoint)
