"""Snapshots that a member reads for clients and peers."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.apply.following import FillingError
from kvnode.apply.levels import FEATURE_LEVEL, encode_level
from kvnode.pb.follow_pb2 import FollowRequest
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.snapshots import OpenSnapshot, Snapshots
from kvtest.members.state_machine import StateMachine
from kvtest.waiting import DEADLINE_S, until


def snapshots_of(
    chunks: Callable[[], Iterator[bytes]],
    close: Callable[[], None],
    monkeypatch: pytest.MonkeyPatch,
    machine: StateMachine | None = None,
) -> Snapshots:
    anything: Any = SimpleNamespace(applier=(machine or StateMachine()).applier)
    anything.until_snapshot_safe = lambda: asyncio.sleep(0)
    snapshots = Snapshots(
        anything, anything, anything, "", anything, anything, anything, MemberStats(), anything
    )
    monkeypatch.setattr(snapshots, "open", lambda *_, is_backup: OpenSnapshot(anything, chunks(), 25, close))
    return snapshots


async def test_a_cancelled_snapshot_stays_open_until_the_thread_has_read_its_chunk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_reading, has_read, is_closed = threading.Event(), threading.Event(), threading.Event()

    def chunks() -> Iterator[bytes]:
        is_reading.set()
        has_read.wait(DEADLINE_S)
        yield b"chunk"

    first = asyncio.ensure_future(anext(snapshots_of(chunks, is_closed.set, monkeypatch).stream()))
    await until(is_reading.is_set)
    first.cancel()
    await asyncio.wait([first])
    was_closed_early = is_closed.is_set()
    has_read.set()
    await until(is_closed.is_set)
    assert not was_closed_early


async def test_one_thread_reads_the_chunks_of_all_backups(monkeypatch: pytest.MonkeyPatch) -> None:
    """With several, 200 backups at once delayed other requests by a second, because each takes the GIL."""
    reading = most = 0

    def chunks() -> Iterator[bytes]:
        nonlocal reading, most
        for _ in range(5):
            reading += 1
            most = max(most, reading)
            time.sleep(0.001)  # lets another thread begin
            reading -= 1
            yield b"chunk"

    snapshots = snapshots_of(chunks, lambda: None, monkeypatch)

    async def read() -> int:
        return len([chunk async for chunk, _ in snapshots.stream()])

    assert await asyncio.gather(*(read() for _ in range(10))) == [5] * 10
    assert most == 1


async def test_a_backup_is_refused_if_a_fill_begins_after_its_call_was_accepted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = StateMachine()
    machine.raw(CommandKind.FEATURE_LEVEL, encode_level(FEATURE_LEVEL, machine.applier.membership.members))
    stream = snapshots_of(lambda: iter([b"chunk"]), lambda: None, monkeypatch, machine).stream()
    attach = FollowRequest(step="ATTACH", attach={"source_id": 1, "follower": 2, "attempt": 3})
    machine.raw(CommandKind.FOLLOW, attach.SerializeToString())
    with pytest.raises(FillingError):
        await anext(stream)
