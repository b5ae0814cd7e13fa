"""A member stops with status 13 when it reads damaged data."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.cli.failures import explain
from kvnode.config.node import NodeConfig
from kvnode.mvcc.watch import WatchSpec
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read.range_read import execute_range
from kvnode.server.errors import ExitCode
from kvnode.server.member import Member
from kvnode.storage.errors import StorageCorruptError
from kvtest.members.local_member import local_config
from kvtest.members.silence import Silence
from kvtest.waiting import until

KEYS = [b"key%03d" % number for number in range(100)]


class Sink:
    """Ignores all events of a watch."""

    def deliver(self, watcher: object, revision: int, batch: object) -> bool:
        return True

    def compacted(self, watcher: object, compact_revision: int) -> None:
        pass


async def read(member: Member) -> None:
    member.applier.store.cache.current.resize(0)
    for key in KEYS:
        execute_range(member.applier.store, rpc.RangeRequest(key=key))


async def watch(member: Member) -> None:
    member.hub.create(WatchSpec(b"key", b"kez", start_revision=2), Sink())
    while member.hub.catch_up():
        pass


async def back_up(member: Member) -> None:
    async for _ in member.snapshots.stream():
        pass


async def compare(member: Member) -> None:
    await member.state.hash_kv(0)


async def started(config: NodeConfig) -> Member:
    member = await Member.start(config, Silence())  # type: ignore[arg-type]
    async with asyncio.timeout(30.0):
        await member.ready()
    return member


@pytest.mark.parametrize("meet", [read, watch, back_up, compare])
async def test_a_member_that_finds_damage_stops_with_status_13(
    tmp_path: Path, meet: Callable[[Member], Awaitable[None]]
) -> None:
    config = local_config(data_dir=tmp_path / "data")
    member = await started(config)
    for key in KEYS:
        put = rpc.PutRequest(key=key, value=key * 50)
        await member.consensus.propose_and_wait(CommandKind.PUT, put.SerializeToString())
    await member.state.defragment()
    await member.stop()
    # After a restart, the member has only the current records in memory. Their refill must end first.
    member = await started(config)
    await until(lambda: not member.applier.store.cache.current.is_incomplete)
    for table in (tmp_path / "data").rglob("*.ldb"):
        data = bytearray(table.read_bytes())
        for at in range(50, len(data) // 2, 100):
            data[at] ^= 1
        with open(table, "r+b") as file:  # in place: the member has it open
            file.write(data)
    with pytest.raises(StorageCorruptError):
        await meet(member)
    async with asyncio.timeout(60):
        error = await member.failed()
    await member.stop()
    assert explain(error).exit_code == ExitCode.DAMAGED
    # A snapshot that stays open can crash the process when the garbage collector frees it.
    assert not member.applier.engine._values._pins
