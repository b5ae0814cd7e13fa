"""A connection has 2^30 streams, which a busy client uses up in days."""

import asyncio

import grpc
import pytest
from kvclient.aio import Client
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


async def test_no_call_notices_the_last_stream_id(
    single: ClusterProcesses, space: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect, opened = grpc.aio.insecure_channel, []

    def connect_late(target, options=(), **rest):
        opened.append(target)
        return connect(target, [*options, ("grpc.http2.initial_sequence_number", 2**31 - 41)], **rest)

    monkeypatch.setattr(grpc.aio, "insecure_channel", connect_late)
    async with Client(single.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        async with client.watch_batches(space) as watcher:
            for _ in range(8):
                await asyncio.gather(*(client.put(space, "") for _ in range(9)))
            versions = []
            while len(versions) < 72:
                versions += [event.kv.version for event in (await anext(watcher)).events]
        assert versions == list(range(1, (await client.get(space)).version + 1))
    assert opened
    assert len(versions) == 72
