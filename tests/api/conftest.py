"""A served member for each test that asks for one, on uvloop, as members do."""

from collections.abc import AsyncIterator, Callable, Mapping

import pytest
import uvloop
from kvnode.config.settings import RpcTransport
from kvtest.members import served_member
from kvtest.members.local_member import LocalMember
from kvtest.members.served_member import ServedMember, serve


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], uvloop.Loop]]:
    return {"uvloop": uvloop.new_event_loop}


#: These files run with each transport. Together they cover every kind of call.
BOTH_TRANSPORTS = (
    "from_disk",
    "kv_service",
    "lease_service",
    "load_service",
    "maintenance_service",
    "range_stream",
    "watch_service",
)
#: The others run with grpcio only in `make nightly`. This one has both unary calls and streams.
ALWAYS_BOTH = "lease_service"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    has_both = metafunc.module.__name__.endswith(BOTH_TRANSPORTS)
    transports = list(RpcTransport) if has_both else [RpcTransport.HTTP2]
    is_sample = metafunc.module.__name__.endswith(ALWAYS_BOTH)
    cases = [
        pytest.param(each, marks=() if is_sample or each is RpcTransport.HTTP2 else pytest.mark.nightly)
        for each in transports
    ]
    metafunc.parametrize("transport", cases, ids=str, indirect=True)


@pytest.fixture(autouse=True)
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(served_member, "transport", request.param)


@pytest.fixture
async def served(transport: None) -> AsyncIterator[ServedMember]:
    async with serve(LocalMember()) as member:
        yield member
