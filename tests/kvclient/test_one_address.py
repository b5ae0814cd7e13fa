"""The client's only address leads to several members, and one of them can't serve."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import pytest
from kvclient import ConnectionFailedError, KvClientError, prefix, sync
from kvclient.aio import Client
from kvtest.one_address import OneAddress
from kvtest.waiting import DEADLINE_S, wait_until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


class SendsAway(OneAddress):
    """Closes the first connections, as a member does that has stepped aside."""

    def __init__(self, member, closes: int) -> None:
        self.closes, self.dials = closes, 0
        super().__init__(member)

    def finish_request(self, request, client_address) -> None:
        self.dials += 1
        if self.dials > self.closes:
            super().finish_request(request, client_address)
        else:
            request.recv(65536)


async def put(client, key):
    await client.put(key, "v")


async def watch(client, key):
    async with client.watch(key):
        pass


@pytest.mark.parametrize("callers", [1, 4])
@pytest.mark.parametrize("use", [put, watch])
async def test_callers_that_are_sent_away_dial_again(single, space, use, callers):
    with SendsAway(single.members[0], closes=5) as service:
        async with Client(service.url, **PATIENT) as client:
            await asyncio.gather(*(use(client, f"{space}{number}") for number in range(callers)))
            assert {pair.version for pair in (await client.range(prefix(space))).kvs} <= {1}


@pytest.mark.parametrize("use", [put, watch])
async def test_a_caller_that_is_always_sent_away_gives_up(single, space, use):
    with SendsAway(single.members[0], closes=1000) as service:
        async with Client(service.url, **PATIENT) as client:
            with pytest.raises(ConnectionFailedError):
                await use(client, space)


def test_a_busy_synchronous_client_leaves_a_sick_member_that_only_its_second_connection_reaches(
    single, space
):
    def time_out(_, context):
        context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")

    def has_failed():
        try:
            for _ in range(20):  # enough for the fast path
                kv.put(space, "v")
        except KvClientError:
            return True
        return False

    methods = {"Put": grpc.unary_unary_rpc_method_handler(time_out)}
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("etcdserverpb.KV", methods)])
        sick, healthy = SimpleNamespace(port=server.add_insecure_port("127.0.0.1:0")), single.members[0]
        server.start()
        try:
            with (
                OneAddress(healthy, sick, *[healthy] * 20) as service,
                sync.Client(service.url, **PATIENT) as kv,
            ):
                wait_until(has_failed)
                assert not has_failed()
        finally:
            server.stop(None).wait()
