"""Keeps the count of skipped commands (see ``apply.faults``) across restarts.

A restart doesn't repair the data, so it must not end the alert.  The count is in a file of the data
directory, and a person deletes that file after dealing with the skip.  The member need not be stopped.
"""

import asyncio
import json
import logging
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from kvnode.base.beat import align_to_tick
from kvnode.server.jobs import Jobs
from kvnode.server.stats import MemberStats
from kvnode.storage.durable import write_file

__all__ = ["SkippedCommands"]

#: How often to check whether the file was deleted, while it exists.
CHECK_S = 1.0
#: The file names at most this many log entries, the latest ones.
MAX_ENTRIES = 1000

log = logging.getLogger(__name__)


class _Record(NamedTuple):
    commands: int
    #: The log index of each skipped command.
    entries: list[int]


class SkippedCommands:
    """Sets ``MemberStats.commands_skipped`` to the count in the file at ``path``."""

    def __init__(self, path: Path, jobs: Jobs, stats: MemberStats) -> None:
        self._path = path
        self._jobs = jobs
        self._stats = stats
        #: Skips that could not be written, for example to a full disk.  They count until the member ends.
        self._unsaved: list[int] = []

    def start(self) -> None:
        """Report the skips of earlier runs."""
        if self._refresh():
            log.error(
                "this member has skipped a command in an earlier run, so its data may differ from the other"
                " members'; follow the runbook for KVClusterCommandSkipped, and then delete %s",
                self._path,
            )

    def add(self, indexes: Sequence[int]) -> None:
        """Record skipped commands by their log indexes.

        This waits for the disk in the event loop, which has just reloaded the whole state anyway.  In a
        thread, the write might come after a crash.
        """
        saved = self._read()
        # After a power failure, the member applies its last entries again.
        new = [index for index in indexes if index not in saved.entries]
        if not new:
            return
        self._unsaved += new
        self._stats.last_skip_s = int(time.time())
        record = _Record(saved.commands + len(self._unsaved), (saved.entries + self._unsaved)[-MAX_ENTRIES:])
        try:
            write_file(self._path, json.dumps(record._asdict()).encode() + b"\n")
            self._unsaved = []
        except OSError as error:
            log.error("cannot record the skipped command, so a restart will end its alert: %s", error)
        self._refresh()

    def _refresh(self) -> bool:
        """Update the metric from the file.  Return whether the file has any skips."""
        saved = self._read().commands
        self._stats.commands_skipped = saved + len(self._unsaved)
        if not self._unsaved:
            self._stats.last_skip_s = self._written_s() if saved else 0
        if saved:
            self._jobs.start("watching the record of skipped commands", self._wait_until_cleared)
        return saved > 0

    async def _wait_until_cleared(self) -> None:
        while True:
            await asyncio.sleep(align_to_tick(CHECK_S))
            # In a thread, because a disk may hang.  Read again, because ``add`` may have run meanwhile.
            if not (await asyncio.to_thread(self._read)).commands and not self._refresh():
                log.info("%s was deleted, so this member no longer reports skipped commands", self._path)
                return

    def _written_s(self) -> int:
        try:
            return max(int(self._path.stat().st_mtime), 1)
        except OSError:
            return 1

    def _read(self) -> _Record:
        try:
            fields = json.loads(self._path.read_bytes())
            return _Record(int(fields["commands"]), list(fields["entries"]))
        except FileNotFoundError:
            return _Record(0, [])
        except (OSError, ValueError, KeyError, TypeError):
            return _Record(1, [])  # Only a skip creates the file.
