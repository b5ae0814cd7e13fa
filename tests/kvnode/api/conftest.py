"""A served member for each test that asks for one, on uvloop, as members do."""

from collections.abc import AsyncIterator, Callable, Mapping

import pytest
import uvloop
from kvnode.config.settings import RpcTransport
from kvtest.members import served_member, shifted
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
#: The others run with grpcio only in nightly jobs. This one has both unary calls and streams.
ALWAYS_BOTH = "lease_service"
#: All tests also run from these powers of two in nightly jobs, and some files from the last in every run.
HIGH_REVISION_BITS = (37, 53)
ALWAYS_HIGH = ("from_disk", "kv_service", "election_service")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    has_both = metafunc.module.__name__.endswith(BOTH_TRANSPORTS)
    transports = list(RpcTransport) if has_both else [RpcTransport.HTTP2]
    is_sample = metafunc.module.__name__.endswith(ALWAYS_BOTH)
    cases = [
        pytest.param(
            (each, 0), id=each, marks=() if is_sample or each is RpcTransport.HTTP2 else pytest.mark.nightly
        )
        for each in transports
    ]
    for bits in HIGH_REVISION_BITS:
        is_always = bits == HIGH_REVISION_BITS[-1] and metafunc.module.__name__.endswith(ALWAYS_HIGH)
        marks = () if is_always else pytest.mark.nightly
        cases.append(pytest.param((RpcTransport.HTTP2, 2**bits), id=f"revision-{bits}-bits", marks=marks))
    metafunc.parametrize("transport", cases, indirect=True)


@pytest.fixture(autouse=True)
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(served_member, "transport", request.param[0])
    monkeypatch.setattr(shifted, "offset", request.param[1])


@pytest.fixture
async def served(transport: None) -> AsyncIterator[ServedMember]:
    async with serve(LocalMember()) as member:
        yield member
