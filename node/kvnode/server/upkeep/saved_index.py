"""Saves the index of keys, so that the next start doesn't read every value; see ``mvcc.index_copy``."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import STEP_KEY_BYTES, Steps
from kvnode.config.node import NodeConfig
from kvnode.mvcc.store import Store
from kvnode.server.core.state import State
from kvnode.server.upkeep.disk import DISARM_RESERVE_FACTOR, free_and_reserve_bytes
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.index_file import IndexFileWriter
from kvnode.storage.log_store import LogStore

__all__ = ["SavedIndex"]

#: How often to check whether the index should be saved.
CHECK_S = 1.0
#: The pause after a failure, so that a full disk doesn't cause a warning at every check.
PAUSE_S = 10.0

log = logging.getLogger(__name__)


class SavedIndex:
    """Writes the index to a file in the background, while the store keeps changing."""

    def __init__(self, config: NodeConfig, data: DataDirectory, raft_log: LogStore, state: State) -> None:
        self._config = config
        self._data = data
        self._log = raft_log
        self._state = state
        self._lock = asyncio.Lock()

    async def keep_recent(self) -> None:
        """Save the index whenever a restart would be slow: after many writes, a snapshot or a restore."""
        while True:
            await self._state.sleep(CHECK_S, lambda: self._state.applier.store.is_index_due)
            await self._save()
            if self._state.applier.store.saved_revision is None:
                await asyncio.sleep(PAUSE_S)

    async def save_if_outdated(self) -> None:
        """Save the index if a compaction makes the last copy useless."""
        if self._state.applier.store.is_index_outdated:
            await self._save()

    async def _save(self) -> None:
        async with self._lock:
            store = self._state.applier.store
            try:
                writer = await self._open_writer()
                try:
                    await self._copy(store, writer)
                finally:
                    writer.discard()
            except OSError as error:
                # Don't raise: a waiting compaction must proceed, because it frees space if the disk is full.
                store.saved_revision = None
                log.warning("could not save the index, so the next start will take longer: %s", error)

    async def _copy(self, store: Store, writer: IndexFileWriter) -> None:
        state, thread = self._state, self._state.thread
        await state.written()
        if state.applier.store is not store:
            return
        revision, pieces = store.copy_index()
        await this_scheduler().run(_write(pieces, writer), Priority.UPKEEP, thread=thread.run)
        await state.written()
        await thread.run(store.engine.sync, is_write=True)
        # If the store was replaced meanwhile, discard the file.  It may contain changes that never reached
        # the database.
        if state.applier.store is store:
            await thread.run(writer.finish)
            store.saved_revision = revision

    async def _open_writer(self) -> IndexFileWriter:
        opening = asyncio.get_running_loop().run_in_executor(None, self._new_writer)
        try:
            return await asyncio.shield(opening)
        except asyncio.CancelledError:  # The member stops, but the thread creates the file anyway.
            with suppress(OSError):
                (await opening).discard()
            raise

    def _new_writer(self) -> IndexFileWriter:
        path = self._data.state_path(self._log.state_generation)
        _, reserve = free_and_reserve_bytes(path, self._config)
        return IndexFileWriter(path, int(reserve * DISARM_RESERVE_FACTOR))


def _write(pieces: Iterator[bytes], writer: IndexFileWriter) -> Steps[None]:
    """Write the serialized index, in batches of about ``STEP_KEY_BYTES``.

    With a separate write for each piece, clients could add keys as fast as they are saved, and the save would
    never finish.
    """
    buffered: list[bytes] = []
    for piece in pieces:
        buffered.append(piece)
        if sum(map(len, buffered)) < STEP_KEY_BYTES:
            yield None
        else:
            yield partial(writer.write, *buffered)
            buffered = []
    yield partial(writer.write, *buffered)
