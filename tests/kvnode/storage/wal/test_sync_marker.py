"""Stale bytes in the unsynced end of the Raft log are dropped. In a synced record, they are damage."""

import errno
import random
import shutil
import threading
from contextlib import closing

import pytest
from kvclient import Client
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.wal import sync_marker as wal_marker
from kvnode.storage.wal.engine import WalEngine, segment_files
from kvnode.storage.wal.sync_marker import MARKER_FILE, read_marker
from kvtest.effort import effort
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


def opened(path, *, create=False):
    return closing(WalEngine(path, create=create, segment_bytes=32 << 10))


def put(engine, key, value, *, sync=True):
    """Return where the record ends."""
    batch = engine.batch()
    batch.put(key, value)
    engine.write(batch, sync=sync)
    return engine.locate(key).end + 1


def overwrite(path, at, data):
    with segment_files(path)[-1].open("r+b") as file:
        file.seek(at)
        file.write(data)


@pytest.mark.parametrize("seed", range(effort(100)))
def test_only_the_marker_tells_an_interrupted_write_from_damage(tmp_path, seed):
    chance = random.Random(seed)
    with opened(tmp_path, create=True) as engine:
        put(engine, b"first", b"v" * chance.choice([600, 32_000]))
        start = put(engine, b"second", b"v" * chance.randrange(1000, 2000))
        if chance.random() < 0.5:
            engine.write_sync_marker()
        expected, earlier_marker = dict(engine.iterate()), (tmp_path / MARKER_FILE).read_bytes()
        end = put(engine, b"last", b"v" * 3000)
    at = chance.choice([start, chance.randrange(start, end - 10)])
    overwrite(tmp_path, at, chance.choice([bytes, chance.randbytes])(chance.choice([8, 512, 8192])))
    with pytest.raises(StorageCorruptError):
        opened(tmp_path)
    (tmp_path / MARKER_FILE).write_bytes(earlier_marker)
    with opened(tmp_path) as engine:
        put(engine, b"after", b"v")
    (tmp_path / MARKER_FILE).unlink()  # as 0.4.0 reads it
    with opened(tmp_path) as engine:
        assert dict(engine.iterate()) == expected | {b"after": b"v"}


@pytest.mark.parametrize(
    ("offset", "damage"),
    [(3, b"damage"), (100, b"damage"), (0, bytes(500))],
    ids=["header", "value", "zeros"],
)
def test_a_later_record_shows_damage_that_the_marker_is_too_old_for(tmp_path, offset, damage):
    with opened(tmp_path, create=True) as engine:
        marker = (tmp_path / MARKER_FILE).read_bytes()
        ends = [put(engine, b"key", b"v" * 600) for _ in range(3)]
    (tmp_path / MARKER_FILE).write_bytes(marker)
    overwrite(tmp_path, ends[0] + offset, damage)
    with pytest.raises(StorageCorruptError):
        opened(tmp_path)


def test_a_later_record_that_was_not_synced_shows_nothing(tmp_path):
    with opened(tmp_path, create=True) as engine:
        marker = (tmp_path / MARKER_FILE).read_bytes()
        ends = [put(engine, key, b"v" * 600, sync=key == b"a") for key in (b"a", b"b", b"c")]
    (tmp_path / MARKER_FILE).write_bytes(marker)
    overwrite(tmp_path, ends[0], b"stale")
    with opened(tmp_path) as engine:
        assert list(dict(engine.iterate())) == [b"a"]


def test_the_marker_is_synced_once_the_log_is_idle_and_not_before(tmp_path, monkeypatch):
    synced_ends, now_s = [], 0.0
    with opened(tmp_path, create=True) as engine:
        monkeypatch.setattr(wal_marker, "_IDLE_S", 0.01)
        monkeypatch.setattr(wal_marker, "monotonic", lambda: now_s)
        monkeypatch.setattr(
            wal_marker, "sync_data", lambda _: synced_ends.append(read_marker(str(tmp_path)).end)
        )
        last_ends = []
        for _ in range(2):
            for _ in range(20):
                end = put(engine, b"key", b"v")
                engine.write_sync_marker()
                now_s += 0.004
            last_ends.append(end)
            now_s += 1
            wait_until(lambda: len(synced_ends) >= len(last_ends))
        assert synced_ends == last_ends


def test_a_failed_sync_of_the_marker_is_repeated_only_after_the_next_write(tmp_path, monkeypatch):
    syncers = []

    def fail(_):
        syncers.append(threading.current_thread())
        raise OSError(errno.EIO, "the disk has failed")

    with opened(tmp_path, create=True) as engine:
        monkeypatch.setattr(wal_marker, "_IDLE_S", 0)
        monkeypatch.setattr(wal_marker, "sync_data", fail)
        engine.write_sync_marker()
        wait_until(lambda: len(syncers) > 1 or (syncers and not syncers[0].is_alive()))
        assert len(syncers) == 1
        engine.write_sync_marker()
        wait_until(lambda: len(syncers) == 2)


def test_a_slow_sync_of_the_marker_holds_up_no_write(tmp_path, monkeypatch):
    disk = threading.Barrier(2, timeout=DEADLINE_S)
    with opened(tmp_path, create=True) as engine:
        monkeypatch.setattr(wal_marker, "_IDLE_S", 0)
        monkeypatch.setattr(wal_marker, "sync_data", lambda _: disk.wait())
        engine.write_sync_marker()
        wait_until(lambda: disk.n_waiting)
        monkeypatch.setattr(wal_marker, "_IDLE_S", 3600)
        end = put(engine, b"key", b"v")
        engine.write_sync_marker()
        assert (read_marker(str(tmp_path)).end, disk.n_waiting) == (end, 1)
        monkeypatch.undo()
        disk.wait()


def test_a_dropped_record_is_reported_once_and_outlasts_its_segment(tmp_path, caplog):
    with opened(tmp_path, create=True) as engine:
        start = put(engine, b"first", b"v")
        marker = (tmp_path / MARKER_FILE).read_bytes()
        put(engine, b"last", b"precious" * 100)
    overwrite(tmp_path, start + 100, b"stale")
    (tmp_path / MARKER_FILE).write_bytes(marker)
    [segment] = segment_files(tmp_path)
    dropped = segment.read_bytes()[start:].rstrip(b"\0")
    for _ in range(2):
        with opened(tmp_path) as engine:
            assert list(engine.iterate()) == [(b"first", b"v")]
            put(engine, b"first", b"v")
    [message], [copy] = caplog.messages, tmp_path.glob("cut-*")
    assert f"{segment} from byte {start} on. Its bytes stay in {copy} " in message
    assert (segment.exists(), copy.read_bytes()) == (False, dropped)
    assert copy.stat().st_mode & 0o077 == 0


def test_a_marker_that_is_spoiled_or_of_another_log_is_replaced(tmp_path):
    for name, size in ("other", 5000), ("own", 600):
        with opened(tmp_path / name, create=True) as engine:
            end = put(engine, b"key", b"v" * size)
    for marker in b"", bytes(24), b"stale" * 100, (tmp_path / "other" / MARKER_FILE).read_bytes():
        (tmp_path / "own" / MARKER_FILE).write_bytes(marker)
        with opened(tmp_path / "own"):
            assert read_marker(str(tmp_path / "own")).end == end


def test_a_member_notes_its_writes_and_starts_with_stale_bytes_after_them(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        [member] = cluster.members
        log = member.home / "log"
        with Client(member.client_url) as client:
            client.put("key", "v" * 5000)
        wait_until(lambda: (marker := read_marker(str(log))) and marker.end > 5000)
        member.kill()
        overwrite(log, len(segment_files(log)[-1].read_bytes().rstrip(b"\0")), b"stale" * 2000)
        member.start()
        member.wait_ready()
        with Client(member.client_url) as client:
            assert client.get("key").value == b"v" * 5000


def test_the_leader_repairs_a_member_that_has_dropped_an_acknowledged_write(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        member, earlier = cluster.followers()[0], tmp_path / "earlier"
        log = member.home / "log"
        member.kill()
        shutil.copytree(member.home, earlier)
        member.start()
        member.wait_ready()
        with Client(member.client_url) as client:
            client.put("key", "precious")
            assert client.get("key").value == b"precious"
        member.kill()
        # A power failure sets the state and the marker back, and the disk loses the log's end.
        for state in earlier.glob("state-*"):
            shutil.rmtree(target := member.home / state.name)
            state.rename(target)
        shutil.copy(earlier / "log" / MARKER_FILE, log)
        overwrite(log, segment_files(log)[-1].read_bytes().index(b"precious"), bytes(4096))
        member.start()
        member.wait_ready()
        with Client(member.client_url) as client:
            assert client.get("key").value == b"precious"
        assert "dropping a write" in member.log_text
