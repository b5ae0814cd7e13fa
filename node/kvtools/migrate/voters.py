"""Keeps `kvctl migrate` connected to a voting member.

All writes of a standby wait for `kvctl migrate`.  So it must not depend on a reader, a member that never
votes and may lag.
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
