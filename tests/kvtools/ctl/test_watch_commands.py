"""A watch is interrupted at the moment when the command for an event ends."""

import asyncio
from asyncio.subprocess import Process

import pytest
from kvclient._services.watch import WatchBatch
from kvnode.pb import kv_pb2
from kvtools.ctl.watch import run_for_events


async def test_an_interruption_when_the_command_ends_is_not_a_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    start_process = asyncio.create_subprocess_exec

    async def start_and_interrupt_at_the_end(*args: str, **options: object) -> Process:
        process = await start_process(*args, **options)  # type: ignore[arg-type] # handed on
        wait = process.wait

        async def interrupted_wait() -> int:
            await wait()
            # The process is cleaned up in the next turns of the event loop.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            raise asyncio.CancelledError

        monkeypatch.setattr(process, "wait", interrupted_wait)
        return process

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_and_interrupt_at_the_end)
    batch = WatchBatch(7, (kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=b"v")),), None)
    with pytest.raises(asyncio.CancelledError):
        await run_for_events(batch, ["true"])
