"""Clients that take backups through the API: quickly, slowly, or without ever reading to the end."""

import asyncio
import hashlib
from typing import TYPE_CHECKING

from kvnode.apply.applier import Applier
from kvnode.pb.rpc_pb2 import SnapshotResponse
from kvnode.storage.snapshots import SnapshotInstaller
from kvtest.hunts.request_maker import Request
from kvtest.members.called_services import Call
from kvtest.members.memory_engine import MemoryEngine
from kvtest.raft.invariants import InvariantBrokenError

if TYPE_CHECKING:
    from kvtest.sim.process import Process
    from kvtest.sim.world import SimWorld

__all__ = ["Backups"]

PATH = "/etcdserverpb.Maintenance/Snapshot"


class _Reader(Call):
    """A call whose client takes ``pause_s`` for each part."""

    def __init__(self, pause_s: float) -> None:
        super().__init__(Request(PATH, (b"",)), {"kvcluster-snapshot-format": "kvcluster"})
        self._pause_s = pause_s

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        await asyncio.sleep(self._pause_s)
        await super().write(payload, shared)


class Backups:
    """All backups of one run. Each that succeeds must be a state that the cluster has had."""

    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        self._running: list[Process] = []

    @property
    def are_done(self) -> bool:
        """Whether all backups have ended. A member must end those whose clients don't read."""
        return not any(process.is_serving for process in self._running)

    def take(self) -> None:
        """Take a backup from a random member."""
        world = self._world
        process = world.somebody()
        if process is None or not process.member.is_published:
            return
        if world.chance.random() < 0.3:
            world.note("stopped reader", process.member_id)
            reader = _Reader(1e6)
        else:
            reader = _Reader(world.chance.choice([0.001, 0.1]))
        process.run(lambda: self._take(process, reader))

    async def _take(self, process: "Process", reader: _Reader) -> None:
        self._running.append(process)
        try:
            await process.method(PATH).handler(reader)
        finally:
            self._running.remove(process)
        *chunks, digest = (SnapshotResponse.FromString(answer).blob for answer in reader.answers)
        if hashlib.sha256(b"".join(chunks)).digest() != digest:
            raise InvariantBrokenError(f"a backup from member {process.member_id} fails its checksum")
        engine = MemoryEngine()
        installer = SnapshotInstaller(engine)
        for chunk in chunks:
            installer.feed(chunk)
        index = installer.finish().header.metadata.index
        self._world.note("backup", process.member_id, index)
        restored = Applier(engine, is_local=lambda _: False, member_id=process.member_id)
        self._world.history.state(process.member_id, restored)
