"""A state machine on the real files, without a member around it."""

import os
import shutil
from os import fsync
from pathlib import Path

import pytest
from kvnode.apply.applier import Applier
from kvnode.apply.genesis import write_genesis
from kvnode.base.steps import Steps, finish
from kvnode.pb import rpc_pb2 as rpc
from kvnode.raft.types import Entry
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, log_entry_key
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.leveldb.live_copy import copy_database
from kvnode.storage.values.files import VALUES
from kvnode.storage.wal.engine import WalEngine
from kvtest.members.state_machine import CLUSTER_ID, FIRST_MEMBER, StateMachine

#: When the log deletes a segment, it may move live entries of up to 1/32 of this size.
SEGMENT_BYTES = 64 << 10


class Member:
    """A state over LevelDB and a log with small segments."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log = WalEngine(directory / "log", create=True, segment_bytes=SEGMENT_BYTES)
        self.state = LevelDbEngine(directory / "state", create=True, log=self.log)
        write_genesis(self.state, CLUSTER_ID, (FIRST_MEMBER,))
        self.sync()
        self.open_applier()

    def open(self) -> None:
        self.log = WalEngine(self.directory / "log", create=False, segment_bytes=SEGMENT_BYTES)
        self.state = LevelDbEngine(self.directory / "state", create=False, log=self.log)
        self.open_applier()

    def open_applier(self) -> None:
        self.applier = Applier(self.state, is_local=lambda _: False, member_id=0xA)

    def feed(self, entry: Entry) -> None:
        """Write an entry to the log, then apply it."""
        batch = self.log.batch()
        batch.put(log_entry_key(entry.index), b"head", entry.data)
        batch.encode()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "fsync", self._sync_file)
            self.log.write(batch, sync=True)
        self.applier.apply((entry,))

    def _sync_file(self, descriptor: int) -> None:
        """On ext4 and XFS, the sync of a file includes its new links."""
        fsync(descriptor)
        file, values = os.fstat(descriptor), self.directory / "state" / VALUES
        self.synced_links |= {name for name in self.links() if os.path.samestat(file, os.stat(values / name))}

    def sync(self) -> None:
        self.state.sync()
        #: Survives a power failure: the database as it is now, and the links that exist now.
        shutil.rmtree(self.directory / "synced", ignore_errors=True)
        copy_database(self.directory / "state", self.directory / "synced")
        self.synced_links = self.links()
        # With the copy's hard links, it would look as if the log still used these files.
        shutil.rmtree(self.directory / "synced" / VALUES, ignore_errors=True)

    def links(self) -> set[str]:
        values = self.directory / "state" / VALUES
        return set(os.listdir(values)) if values.exists() else set()

    def drop_cache(self) -> None:
        """Let the kernel forget the large values."""
        for name in self.links():
            with (self.directory / "state" / VALUES / name).open() as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def compact_log(self, index: int) -> None:
        self.sync()
        batch = self.log.batch()
        batch.delete_range(log_entry_key(0), log_entry_key(index + 1))
        batch.encode()
        self.log.write(batch, sync=True)

    def free_space(self) -> Steps[None]:
        """Yield after each step."""
        for step in self.state.free_space():
            if step == self.state.sync:
                self.sync()
            elif step is not None:
                step()
            yield None

    def restart(
        self,
        entries: list[Entry],
        *,
        lost_links: int = 0,
        loses_records: bool = False,
        is_copied: bool = False,
    ) -> None:
        """Crash and start again.

        A power failure may lose what was not synced. A copy of the directory may have no hard links.
        """
        state, before = self.directory / "state", self.directory / "before"
        new_links = sorted(self.links() - self.synced_links)
        # Copy it before closing, because closing writes. Move the links, so that they stay the same files.
        copy_database(self.directory / "synced" if loses_records else state, before)
        shutil.rmtree(before / VALUES, ignore_errors=True)
        if (state / VALUES).exists():
            (state / VALUES).rename(before / VALUES)
        self.close()
        shutil.rmtree(state)
        before.rename(state)
        for number, name in enumerate(new_links):
            if lost_links >> number & 1:
                (state / VALUES / name).unlink()
        if is_copied:
            shutil.copytree(state, before)
            shutil.rmtree(state)
            before.rename(state)
        self.open()
        for entry in entries[self.applier.applied_index - entries[0].index + 1 :]:
            self.applier.apply((entry,))

    def load(self, records: list[tuple[bytes, bytes]]) -> None:
        """Replace the state, as a snapshot does."""
        self.state.close()
        shutil.rmtree(self.directory / "state")
        self.state = LevelDbEngine(self.directory / "state", create=True, log=self.log)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("kvnode.storage.values.files.LOADED_FILE_BYTES", 20_000)
            for first in range(0, len(records), 5):
                self.state.load(records[first : first + 5])
        self.sync()
        self.open_applier()

    def close(self) -> None:
        self.state.close()
        self.log.close()


def revisions(view: ReadView) -> list[tuple[bytes, bytes]]:
    """Return all records of revisions, without the seals."""
    return [(key, value) for key, value in view.iterate(REVISION_PREFIX) if not is_seal_key(key)]


class Twins:
    """Gives the same commands to a `Member` and to a state machine in memory."""

    def __init__(self, directory: Path) -> None:
        self.member, self.memory, self.state = Member(directory), StateMachine(), directory / "state"

    def feed(self, *requests: object) -> None:
        entry = self.memory.entry(*requests)
        self.memory.feed(entry)
        self.member.feed(entry)

    def compact(self) -> None:
        """Compact the whole log and history."""
        self.feed(rpc.CompactionRequest(revision=self.memory.applier.store.current_revision))
        self.member.compact_log(self.member.applier.applied_index)
        self._finish_compaction()

    def free_space(self, **options) -> None:
        while finish(self.member.state.free_space(**options)):
            pass

    def close(self) -> None:
        self.member.close()

    def open(self) -> None:
        """Start again, and apply the entries that the log on disk still has."""
        self.member.open()
        for entry in self.memory.log:
            if self.member.log.locate(log_entry_key(entry.index)):
                self.member.applier.apply((entry,))
        self._finish_compaction()

    def check(self) -> None:
        assert revisions(self.member.state) == revisions(self.memory.engine)

    def _finish_compaction(self) -> None:
        for store in (self.memory.applier.store, self.member.applier.store):
            while store.compact_step(100):
                pass
