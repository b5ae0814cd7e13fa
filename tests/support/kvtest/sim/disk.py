"""The disk of a simulated member, with its possible faults.

The log and the states are in memory. The small files beside them are real, in a temporary directory, but
never synced. A damaged record fails its checksum: reading it raises an error, as in LevelDB.
"""

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING

from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.index_file import delete_unfinished_index
from kvnode.storage.seal import discard_unsealed
from kvnode.storage.values.references import is_put_key
from kvtest.members.memory_engine import MemoryEngine, MemorySnapshot

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["Disk", "SimEngine"]


class _SimSnapshot(MemorySnapshot):
    """A snapshot that includes its engine's damaged records."""

    __slots__ = ("damaged", "disk")

    damaged: set[bytes]
    disk: "Disk"

    def is_cached(self, key: bytes) -> bool:
        return self.disk.is_cached(key)

    def get(self, key: bytes, /) -> bytes | None:
        _check(self, key)
        return super().get(key)

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        records = super().iterate(start, stop, reverse=reverse, include_value=include_value)
        return _checked(self, records) if self.damaged else records


class SimEngine(MemoryEngine):
    """An engine whose records can be damaged. Damage remains after a crash."""

    __slots__ = ("damaged", "disk")

    def __init__(self, path: str, disk: "Disk") -> None:
        super().__init__(path)
        self.disk = disk
        self.damaged: set[bytes] = set()
        self.faults.is_full = disk.is_full

    def write(self, batch: object, *, sync: bool = False) -> None:
        self.disk.may_crash()
        super().write(batch, sync=sync)

    def sync(self) -> None:
        self.disk.may_crash()
        super().sync()
        self.disk.may_crash()

    def is_behind(self) -> bool:
        return self.disk.is_behind()

    def is_cached(self, key: bytes) -> bool:
        return self.disk.is_cached(key)

    def get(self, key: bytes, /) -> bytes | None:
        if self.damaged:
            _check(self, key)
        return super().get(key)

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        records = super().iterate(start, stop, reverse=reverse, include_value=include_value)
        return _checked(self, records) if self.damaged else records

    def snapshot(self) -> MemorySnapshot:
        self._check_open()
        view = _SimSnapshot(self.path, self._version)
        view.damaged, view.disk = self.damaged, self.disk
        return view

    def _written(self, operations: list[tuple[bytes, bytes | None]]) -> None:
        if self.damaged:
            # A new write or a deletion replaces the damaged record.
            self.damaged.difference_update(key for key, _ in operations)

    def damage(self, rng: Random) -> bool:
        """Damage a record, often a new one, which a start would read. Return False if there is none."""
        if self._is_closed:
            return False
        keys = [key for key, _ in MemoryEngine.iterate(self, include_value=False)]
        if not keys:
            return False
        self.damaged.add(rng.choice(keys[-10:] if rng.random() < 0.5 else keys))
        return True


def _check(view: SimEngine | _SimSnapshot, key: bytes) -> None:
    if key in view.damaged:
        error = StorageCorruptError(view.path, f"checksum mismatch at {key.hex()}")
        if view.disk.on_damage is not None:
            view.disk.on_damage(error)
        raise error


def _checked(
    view: SimEngine | _SimSnapshot, records: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    for key, value in records:
        _check(view, key)
        yield key, value


class Disk:
    """The data of one member. It is also the member's ``EngineFactory``."""

    def __init__(self, world: "SimWorld", path: Path, *, is_replacement: bool = False) -> None:
        self._world = world
        self.path = path
        #: Whether this disk has taken the place of one that was lost.
        self.is_replacement = is_replacement
        #: The log and the states, by the name of their directory.
        self.engines: dict[str, SimEngine] = {}
        #: Writes fail while the disk is full. While it is nearly full, it only reports so.
        self.is_full = self.is_nearly_full = False
        #: The longest extra time that a job takes.
        self.slow_s = 0.0
        self.stalled_until_s = 0.0
        #: Whether the current process may have seen an error of this disk.
        self.has_failed = False
        self.was_damaged = False
        self.on_damage: Callable[[StorageCorruptError], None] | None = None
        #: Called between effects.
        self.may_crash: Callable[[], None] = lambda: None

    # --- what the member uses

    def log(self, path: Path, *, create: bool) -> SimEngine:
        if create:
            path.mkdir(exist_ok=True)
            self.engines[path.name] = SimEngine(path.name, self)
        engine = self.engines[path.name]
        engine._is_closed = False
        return engine

    def state(self, path: Path, *, create: bool, log: object = None) -> SimEngine:
        delete_unfinished_index(path)
        engine = self.log(path, create=create)
        discard_unsealed(engine)
        return engine

    def delete(self, path: Path, *, ignore_errors: bool = False) -> None:
        """Delete a database."""
        self.may_crash()
        self.engines.pop(path.name, None)
        shutil.rmtree(path, ignore_errors=ignore_errors)

    def usage(self) -> SimpleNamespace:
        """Return the size and the free space."""
        return SimpleNamespace(total=1 << 40, free=0 if self.is_full or self.is_nearly_full else 1 << 39)

    def job_s(self) -> float:
        """Return how long the next job of a thread takes."""
        return self._world.rng.random() * (0.004 + self.slow_s)

    def is_behind(self) -> bool:
        """Whether the state needs time before it can take more writes."""
        return self.is_stalled or self._world.rng.random() < (0.9 if self.slow_s else 0.3)

    def is_cached(self, key: bytes) -> bool:
        """Whether a record can be read at once. Otherwise a thread prefetches it, which takes ``job_s``.

        The kernel may drop any value at any time. A quarter of the seeds has nearly none cached.
        """
        return not is_put_key(key) or self._world.rng.random() >= (0.0, 0.05, 0.2, 0.8)[self._world.seed % 4]

    # --- faults

    @property
    def is_stalled(self) -> bool:
        """Whether jobs don't end."""
        return self.stalled_until_s > self._world.now_s

    @property
    def is_damaged(self) -> bool:
        """Whether any record is damaged."""
        return self.was_damaged and any(engine.damaged for engine in self.engines.values())

    @contextmanager
    def without_damage(self) -> Iterator[None]:
        """Let a check read damaged records. The member has to find the damage itself."""
        hidden = [(engine, engine.damaged) for engine in self.engines.values()]
        for engine, _ in hidden:
            engine.damaged = set()
        try:
            yield
        finally:
            for engine, damaged in hidden:
                engine.damaged = damaged

    def process_ended(self, *, is_power_lost: bool) -> None:
        """Keep all that was written. Without power, lose all or the newest of the unsynced writes."""
        rng = self._world.rng
        for engine in self.engines.values():
            engine.crash(lambda count: rng.randint(0, count) if is_power_lost else count)
        self.on_damage = None
        self.has_failed = self.is_damaged
        self.fill(is_full=self.is_full)

    def fill(self, *, is_full: bool) -> None:
        """Make the disk full, or give it space again."""
        self.is_full = is_full
        self.has_failed |= is_full
        for engine in self.engines.values():
            engine.faults.is_full = is_full

    def heal(self) -> None:
        """End all faults except damage."""
        self.fill(is_full=False)
        self.is_nearly_full = False
        self.slow_s = self.stalled_until_s = 0.0
        for engine in self.engines.values():
            engine.faults.fail_syncs = 0
