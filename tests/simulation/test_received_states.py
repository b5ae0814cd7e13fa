"""A member receives a snapshot from the leader while its disk or its readers are slow."""

import asyncio
import errno
import os
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.config.node import NodeConfig
from kvnode.pb import rpc_pb2 as rpc
from kvnode.raft.messages import Heartbeat, InstallSnapshot
from kvnode.raft.types import Entry, EntryKind, MemberId, SnapshotMetadata
from kvnode.server.errors import TooManyRequestsError
from kvnode.server.member import Member
from kvnode.server.upkeep.snapshots import MAX_OPEN
from kvnode.storage.directory import data_dir
from kvnode.storage.errors import StorageError, StorageFullError
from kvnode.storage.snapshots import SnapshotHeader, SnapshotWriter
from kvtest.members.local_member import local_config
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.silence import Silence

PEERS = {"m1": ("http://127.0.0.1:2380",), "m2": ("http://127.0.0.1:2480",)}
TERM = 5


class SlowThread:
    """Delays all jobs until ``release``."""

    def __init__(self, thread: Any) -> None:
        self._thread = thread
        self.held: list[tuple[Callable[[], object], Callable[[object], None]]] | None = []

    def submit(self, work: Callable[[], object], done: Callable[[object], None], **options: Any) -> None:
        if self.held is None:
            self._thread.submit(work, done, **options)
        else:
            self.held.append((work, done))

    def release(self) -> None:
        held, self.held = self.held or [], None
        for work, done in held:
            self._thread.submit(work, done)

    def close(self) -> None:
        self._thread.close()


class QuickConfig(NodeConfig):
    """A configuration with a very short request timeout."""

    @property
    def request_timeout_s(self) -> float:
        return 0.02


def config(path: Path, kind: type[NodeConfig] = NodeConfig) -> NodeConfig:
    usual = local_config(data_dir=path, initial_cluster=PEERS, election_timeout_ms=50_000)
    return kind(**{name: getattr(usual, name) for name in usual.__dataclass_fields__})


class Leader:
    """Creates snapshots like the leader of the cluster."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._engine = MemoryEngine()
        batch = self._engine.batch()
        for key, value in member.applier.engine.iterate():
            batch.put(key, value)
        self._engine.write(batch)
        self._applier = Applier(self._engine, is_local=lambda request_id: False)

    def message(self, index: int) -> tuple[InstallSnapshot, Iterator[bytes]]:
        """Apply writes up to ``index`` and return a snapshot of that state."""
        applier, member = self._applier, self._member
        for at in range(applier.applied_index + 1, index + 1):
            put = rpc.PutRequest(key=b"k", value=b"%d" % at).SerializeToString()
            applier.apply([Entry(TERM, at, EntryKind.NORMAL, encode_command(CommandKind.PUT, 1, put))])
        metadata = SnapshotMetadata(index, TERM, applier.conf_state)
        header = SnapshotHeader(
            cluster_id=member.cluster_id,
            member_id=1,
            metadata=metadata,
            revision=applier.store.current_revision,
            compact_revision=applier.store.compact_revision,
        )
        (sender,) = (i for i in applier.membership.members if i != member.member_id)
        message = InstallSnapshot(sender, MemberId(member.member_id), TERM, metadata)
        return message, iter(SnapshotWriter(self._engine.snapshot(), header, chunk_bytes=512))


async def arriving(chunks: Iterable[bytes], gate: asyncio.Event | None = None) -> AsyncIterator[bytes]:
    """Pass on the first chunk at once, and the others when the gate opens."""
    for chunk in chunks:
        yield chunk
        if gate is not None:
            await gate.wait()


async def until(condition: Callable[[], bool]) -> None:
    """Wait for a condition, with a deadline."""
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.001)


async def reopened(path: Path) -> int:
    """Restart the member and return its applied index."""
    member = await Member.start(config(path), Silence())  # type: ignore[arg-type]
    index = member.applier.applied_index
    await member.stop()
    return index


async def test_a_received_state_survives_a_slow_disk(tmp_path: Path) -> None:
    member = await Member.start(config(tmp_path, QuickConfig), Silence())  # type: ignore[arg-type]
    disk = SlowThread(member.consensus.log_thread)
    member.consensus.log_thread = disk  # type: ignore[assignment]
    message, chunks = Leader(member).message(30)
    # An earlier write is still in progress when the snapshot is accepted.
    member.consensus.step(Heartbeat(message.from_id, message.to_id, TERM, 1, b""))
    await until(lambda: bool(disk.held))
    receiving = asyncio.create_task(member.snapshots.receive(message, arriving(chunks)))
    await until(lambda: member.consensus.node.pending_snapshot is not None)
    await asyncio.wait({receiving}, timeout=5 * member.config.request_timeout_s)
    disk.release()
    await asyncio.wait_for(receiving, 60.0)
    await until(lambda: member.applier.applied_index == 30)
    await member.stop()
    assert await reopened(tmp_path) == 30


async def test_a_new_state_survives_the_deletion_of_an_old_one(tmp_path: Path) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    leader = Leader(member)
    backup = member.snapshots.open(1 << 10)
    message, chunks = leader.message(30)
    await member.snapshots.receive(message, arriving(chunks))
    assert member.applier.applied_index == 30

    gate = asyncio.Event()
    message, chunks = leader.message(60)
    receiving = asyncio.create_task(member.snapshots.receive(message, arriving(chunks, gate)))
    await until(lambda: len(list(tmp_path.rglob("state-*"))) == 3)
    # The first state was kept for the backup. It is deleted now.
    backup.close()
    await member.state.thread.run(lambda: None)
    gate.set()
    await asyncio.wait_for(receiving, 60.0)
    assert member.applier.applied_index == 60
    await member.stop()
    assert await reopened(tmp_path) == 60


@pytest.mark.parametrize("term", [TERM, TERM + 1], ids=["same leader", "next leader"])
async def test_a_new_transfer_ends_one_whose_sender_is_silent(tmp_path: Path, term: int) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    leader = Leader(member)
    message, chunks = leader.message(30)
    silent = asyncio.create_task(member.snapshots.receive(message, arriving(chunks, asyncio.Event())))
    await until(lambda: len(list(tmp_path.rglob("state-*"))) == 2)
    message, chunks = leader.message(60)
    await asyncio.wait_for(member.snapshots.receive(message._replace(term=term), arriving(chunks)), 60.0)
    assert member.applier.applied_index == 60
    with pytest.raises(ConnectionError, match="a newer one"):
        await silent
    await member.stop()
    assert await reopened(tmp_path) == 60


async def test_a_snapshot_is_sent_again_right_after_one_has_failed(tmp_path: Path) -> None:
    """The core waits for the outcome of each snapshot, so one that is never sent stalls its receiver."""
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    received, _ = Leader(member).message(5)
    message = received._replace(from_id=received.to_id, to_id=received.from_id)
    attempts: list[InstallSnapshot] = []

    async def fail(sent: InstallSnapshot, chunks: AsyncIterator[bytes]) -> None:
        attempts.append(sent)
        if len(attempts) == 1:
            asyncio.get_running_loop().call_soon(member.snapshots.send, message)  # as the core's next turn
        raise ConnectionError

    member._transport.send_snapshot = fail
    member.snapshots.send(message)
    for _ in range(10):
        await asyncio.sleep(0)
    await member.stop()
    assert len(attempts) == 2


async def test_a_snapshot_of_a_new_term_replaces_one_that_hangs(tmp_path: Path) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    received, _ = Leader(member).message(5)
    message = received._replace(from_id=received.to_id, to_id=received.from_id)
    steps: list[tuple[str, int]] = []

    async def hang(sent: InstallSnapshot, chunks: AsyncIterator[bytes]) -> None:
        steps.append(("begun", sent.term))
        try:
            await asyncio.Event().wait()
        finally:
            steps.append(("ended", sent.term))

    member._transport.send_snapshot = hang
    for term in (4, 4, 6):
        member.snapshots.send(message._replace(term=term))
        for _ in range(10):
            await asyncio.sleep(0)
    while_running = list(steps)
    await member.stop()
    assert while_running == [("begun", 4), ("ended", 4), ("begun", 6)]


async def test_unread_backups_are_limited(tmp_path: Path) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    unread = [member.snapshots.open(1 << 10) for _ in range(MAX_OPEN)]
    with pytest.raises(TooManyRequestsError):
        await anext(member.snapshots.stream())
    for backup in unread:
        backup.close()
    assert [chunk async for chunk, _ in member.snapshots.stream()]
    await member.stop()


async def test_a_state_that_does_not_fit_on_the_disk_is_refused_without_an_alarm(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    small = replace(config(tmp_path), disk_reserve_bytes=2**60)
    member = await Member.start(small, Silence())  # type: ignore[arg-type]
    message, chunks = Leader(member).message(30)
    gate = asyncio.Event()

    async def late() -> AsyncIterator[bytes]:
        await gate.wait()
        for chunk in chunks:
            yield chunk

    receiving = asyncio.create_task(member.snapshots.receive(message, late()))
    await until(lambda: member.stats.disk_free_bytes > 0)
    assert "NOSPACE" not in caplog.text
    gate.set()
    with pytest.raises(StorageFullError, match="no space for a second state"):
        await receiving
    await until(lambda: "raising the NOSPACE alarm" in caplog.text)
    await member.stop()


@pytest.mark.parametrize("error", [OSError(errno.EIO, "Input/output error"), None], ids=["EIO", "directory"])
async def test_a_received_state_that_can_not_be_synced_stops_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: OSError | None
) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    message, chunks = Leader(member).message(30)
    syncs = 0

    def fail(*_: object) -> None:
        nonlocal syncs
        syncs += 1
        raise error or OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(*((os, "fdatasync") if error else (data_dir, "sync_directory")), fail)
    with pytest.raises((StorageError, OSError)):
        await member.snapshots.receive(message, arriving(chunks))
    reason = await asyncio.wait_for(member.failed(), 60.0)
    monkeypatch.undo()
    assert "Input/output error" in str(reason)
    assert syncs == 1, "a failed sync must not be repeated"
    await member.stop()
    assert len(list(tmp_path.rglob("state-*"))) == 1


async def test_the_event_loop_runs_on_when_a_transfer_breaks_during_a_slow_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    message, chunks = Leader(member).message(30)
    has_begun, may_end, has_ended = threading.Event(), threading.Event(), threading.Event()

    def sync(_: int) -> None:
        has_begun.set()
        may_end.wait(10)
        has_ended.set()

    monkeypatch.setattr(os, "fdatasync", sync)
    receiving = asyncio.create_task(member.snapshots.receive(message, arriving(chunks)))
    await until(has_begun.is_set)
    receiving.cancel()
    await asyncio.wait({receiving}, timeout=60)
    assert not has_ended.is_set(), "the event loop waited for the disk"
    may_end.set()
    await until(has_ended.is_set)
    monkeypatch.undo()
    await member.stop()
    assert len(list(tmp_path.rglob("state-*"))) == 1


async def test_a_transfer_that_breaks_while_a_long_command_runs_leaves_no_state_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await Member.start(config(tmp_path), Silence())  # type: ignore[arg-type]
    message, chunks = Leader(member).message(30)
    monkeypatch.setattr(type(member.consensus.applying), "is_busy", True)
    receiving = asyncio.create_task(member.snapshots.receive(message, arriving(chunks)))
    await until(lambda: member.stats.state_save_s.total > 0)
    receiving.cancel()
    await asyncio.wait({receiving}, timeout=60)
    monkeypatch.undo()
    await member.stop()
    assert len(list(tmp_path.rglob("state-*"))) == 1
