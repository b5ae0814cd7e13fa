"""Keeps the follower off readers.  All writes wait for the follower, and none may wait for a reader."""

from kvclient._services.client import Client

__all__ = ["prefer_voter"]


async def prefer_voter(client: Client) -> None:
    """Move the client on to its next endpoint for as long as a reader answers, once round at most."""
    for _turn in client.endpoints[1:]:
        async with client.open_channel() as (_, endpoint):
            if not (await client.maintenance.status(endpoint)).isReader:
                return
        client.avoid_endpoint(endpoint)
