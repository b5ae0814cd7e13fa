"""Keeps `kvctl migrate` connected to a voting member.

All writes of a standby wait for that process, so it must not depend on a reader, which never votes and may
lag.
"""

from kvclient._services.client import Client

__all__ = ["prefer_voter"]


async def prefer_voter(client: Client) -> None:
    """Move the client to its next endpoint while a reader answers.  Try each endpoint at most once."""
    for _turn in client.endpoints[1:]:
        async with client.open_channel() as (_, endpoint):
            if not (await client.maintenance.status(endpoint)).isReader:
                return
        client.avoid_endpoint(endpoint)
