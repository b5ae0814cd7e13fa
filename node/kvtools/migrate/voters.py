"""Keeps the follower off readers.  All writes wait for the follower, and none may wait for a reader."""

from contextlib import AsyncExitStack

from kvclient.client import Client

__all__ = ["prefer_voter"]


async def prefer_voter(client: Client) -> None:
    """Move the client on to its next endpoint for as long as a reader answers, once round at most."""
    for _ in client.endpoints[1:]:
        async with AsyncExitStack() as stack:
            _, endpoint = await client._connections.channel(stack)
        if not (await client.maintenance.status(endpoint)).isReader:
            return
        client._connections.avoid(endpoint)
