"""The tools have the client's fixtures, but their own kind of client."""

from collections.abc import AsyncIterator

import pytest_asyncio
from kvclient._services.client import Client
from kvtest.client_fixtures import kvctl, single, space, trio
from kvtest.processes import ClusterProcesses

__all__ = ["kvctl", "single", "space", "trio"]


@pytest_asyncio.fixture
async def client(single: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(single.endpoints) as connected:
        yield connected
