"""Sources and new clusters, as real processes."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from kvclient._services.client import Client
from kvtest.processes import ClusterProcesses, MemberFiles
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., ClusterProcesses]]:
    """Starts a cluster of kvnode, or of the program with this name. "level-1" has no native fence."""
    numbers = count()
    with ExitStack() as stack:

        def started(
            kind: str = "kvnode", size: int = 1, tls: MemberFiles | None = None, **flags: str
        ) -> ClusterProcesses:
            command = None
            if kind == "level-1":
                flags["max_feature_level"] = "1"
            if kind.startswith("etcd"):
                command = [
                    program(kind) or pytest.skip(f"no {kind}: `tests/tools/kube/kube build` makes one")
                ]
            directory = tmp_path / f"{kind}-{next(numbers)}"
            directory.mkdir()
            # A member's requests time out after 5 s and two election timeouts, which a busy machine needs.
            given = {"election-timeout": "10000"} if not command and size == 1 else {}
            given |= {flag.replace("_", "-"): value for flag, value in flags.items()}
            members = ClusterProcesses(
                directory, size, flags=given, tls=tls, command=command, token=directory.name
            )
            return stack.enter_context(members)

        yield started


@pytest_asyncio.fixture
async def connect() -> AsyncIterator[Callable[..., Client]]:
    """A function that returns a client of a cluster or of one member."""
    async with AsyncExitStack() as stack:

        def connected(to: Any, **options: Any) -> Client:
            endpoints = to.endpoints if isinstance(to, ClusterProcesses) else to.client_url
            client = Client(endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S, **options)
            stack.push_async_callback(client.close)
            return client

        yield connected
