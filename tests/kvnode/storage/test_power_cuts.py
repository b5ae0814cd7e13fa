"""Whatever a power cut does to the unsynced parts of the real files, a start has every write."""

import os
import random
from contextlib import closing, suppress
from pathlib import Path

import pytest
from kvnode.base.steps import finish
from kvnode.pb import rpc_pb2 as rpc
from kvnode.storage.durable import make_directory
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.leveldb.recovery import recover
from kvnode.storage.leveldb.sync import MARKER_FILE
from kvnode.storage.values import space as value_space
from kvtest.effort import effort
from kvtest.members.disk_state import Twins

SECTOR_BYTES = 512


@pytest.fixture
def synced(monkeypatch):
    """The size of each file at its last sync. LevelDB syncs only its tables and its manifest itself."""
    sizes = {}

    def sync(descriptor):
        sizes[Path(os.readlink(f"/proc/self/fd/{descriptor}"))] = os.fstat(descriptor).st_size

    monkeypatch.setattr(os, "fdatasync", sync)
    monkeypatch.setattr(os, "fsync", sync)
    return sizes


def spoil(file, start, chance, stale):
    """Lose some sectors from ``start`` on, and perhaps the end."""
    data, share = bytearray(file.read_bytes()), chance.choice([0, 0.1, 0.5, 1])
    for sector in range(start - start % SECTOR_BYTES, len(data), SECTOR_BYTES):
        if chance.random() < share:
            low, high = max(sector, start), min(sector + SECTOR_BYTES, len(data))
            data[low:high] = stale[low:high].ljust(high - low, b"\0")
    file.write_bytes(data[: chance.choice([start, chance.randint(start, len(data)), len(data), len(data)])])


def write_some(twins, chance):
    for _ in range(chance.randrange(1, 25)):
        sizes = chance.choices([10, 350, 700, 9000], k=4)
        twins.feed(
            *(
                rpc.PutRequest(key=b"%d" % chance.randrange(30), value=chance.randbytes(size))
                for size in sizes
            )
        )
        twins.feed(rpc.DeleteRangeRequest(key=b"%d" % chance.randrange(30)))


def close_while_a_table_is_written(twins, chance, stale):
    """Leave two logs, and a manifest whose record of the new table is not synced."""
    [log], [manifest] = twins.state.glob("*.log"), twins.state.glob("MANIFEST-*")
    data, size = log.read_bytes(), manifest.stat().st_size
    twins.member.state._compact(b"\0", b"\0")
    write_some(twins, chance)
    twins.close()
    log.write_bytes(data)
    spoil(manifest, size, chance, stale)


@pytest.mark.parametrize("has_note", [True, False], ids=["now", "0.4.0"])
@pytest.mark.parametrize("seed", range(effort(50)))
def test_a_start_has_every_write(tmp_path, synced, monkeypatch, seed, has_note):
    monkeypatch.setattr(value_space, "SPARE_BYTES", 0)
    chance, former = random.Random(seed), b""
    with closing(Twins(tmp_path)) as twins:
        for cut in range(3):
            stale = chance.choice([b"", chance.randbytes(200_000), former]) if has_note else b""
            write_some(twins, chance)
            if chance.random() < 0.7:
                twins.compact()
                for _ in range(chance.randrange(3)):  # a round moves values, and the next deletes their files
                    finish(twins.member.state.free_space())
            write_some(twins, chance)
            if cut == 0:
                close_while_a_table_is_written(twins, chance, stale)
            twins.close()
            for log in sorted(twins.state.glob("*.log")):
                former = log.read_bytes()
                spoil(log, synced.get(log, 0), chance, stale)
            if not has_note:
                (twins.state / MARKER_FILE).unlink()
            with pytest.MonkeyPatch.context() as patch, suppress(ZeroDivisionError):
                patch.setattr(os, "fsync", lambda _: 1 / chance.randrange(3))  # another cut
                recover(twins.state)
            twins.open()
            twins.check()


@pytest.mark.parametrize("has_note", [True, False], ids=["now", "0.4.0"])
def test_zeros_in_place_of_moved_values_are_damage(tmp_path, has_note):
    """Neither the Raft log nor a file of values has them any more."""
    with closing(Twins(tmp_path)) as twins:
        twins.feed(
            rpc.PutRequest(key=b"hot", value=b"h" * 9000), rpc.PutRequest(key=b"cold", value=b"c" * 3000)
        )
        for _ in range(20):
            twins.feed(rpc.PutRequest(key=b"hot", value=b"h" * 9000))
        twins.compact()
        twins.free_space()
        twins.close()
        [log] = twins.state.glob("*.log")
        damaged = log.read_bytes().replace(b"c" * 3000, bytes(3000))
        log.write_bytes(damaged)
        if not has_note:
            (twins.state / MARKER_FILE).unlink()
        for _ in range(2):
            with pytest.raises(StorageCorruptError, match="synced bytes" if has_note else "is missing"):
                twins.open()
            twins.close()
        [kept] = [log] if has_note else twins.state.glob("cut-*")
        assert damaged[-3000:] in kept.read_bytes()


def test_a_note_from_before_a_rollback_hides_no_damage(tmp_path):
    with closing(Twins(tmp_path)) as twins:
        note = (twins.state / MARKER_FILE).read_bytes()
        twins.close()
        twins.open()
        twins.feed(rpc.PutRequest(key=b"key", value=b"value"))
    (twins.state / MARKER_FILE).write_bytes(note)
    [log] = twins.state.glob("*.log")
    log.write_bytes(log.read_bytes().replace(b"value", b"vAlue"))
    with pytest.raises(StorageCorruptError, match="checksum"):
        recover(twins.state)


def test_the_names_of_all_new_directories_are_synced(tmp_path, synced):
    make_directory(tmp_path / "a/b/c")
    assert list(synced) == [tmp_path, tmp_path / "a", tmp_path / "a/b"]
