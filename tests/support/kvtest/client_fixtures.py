"""Clusters for the tests of the client and the tools, of kvnode or of the program in KVTEST_SERVER."""

from collections.abc import AsyncIterator, Callable, Iterator

import pytest
import pytest_asyncio
from kvclient.aio import Client
from kvtest.commands import Finished, call_kvctl
from kvtest.processes import ClusterProcesses


@pytest.fixture(scope="session")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """A cluster of one member that all tests share. Each test uses only keys under `space`."""
    with ClusterProcesses(tmp_path_factory.mktemp("single")) as cluster:
        yield cluster
        cluster.print_logs()


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """A cluster of three members for one module. A test that stops a member must start it again."""
    with ClusterProcesses(tmp_path_factory.mktemp("trio"), 3) as cluster:
        yield cluster
        cluster.print_logs()


@pytest.fixture
def space(request: pytest.FixtureRequest) -> str:
    """A key prefix for this test only."""
    return f"{request.node.name}/"


@pytest_asyncio.fixture
async def client(single: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(single.endpoints) as connected:
        yield connected


@pytest.fixture
def kvctl(single: ClusterProcesses) -> Callable[..., Finished]:
    """Runs kvctl against the shared cluster."""

    def run(*args: str, stdin: bytes = b"") -> Finished:
        return call_kvctl(single.endpoints, *args, stdin=stdin)

    return run
