"""Whether a process may use a data directory. Each reason against it has its own error."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from kvnode.raft.storage import genesis
from kvnode.raft.types import ConfState, Entry, EntryKind, HardState, MemberId, SnapshotMetadata
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity, _checksum
from kvnode.storage.engine import Engine, LogEngine
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import (
    DataDirectoryDamagedError,
    DataDirectoryError,
    DataDirectoryForeignError,
    DataDirectoryLockedError,
    DataDirectoryLostError,
    DataDirectoryRemovedError,
    StorageCorruptError,
    StorageError,
)
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.wal.engine import WalEngine
from kvtest.waiting import DEADLINE_S

IDENTITY = Identity(cluster_id=0xC1, member_id=0xA1)
START = genesis([MemberId(0xA1)])


def fill(engine: Engine) -> None:
    batch = engine.batch()
    batch.put(b"m", b"first state")
    engine.write(batch)


def lock(path: Path) -> DataDirectory:
    return DataDirectory(path, DiskEngines())


def make(path: Path) -> None:
    with lock(path) as directory:
        directory.create(IDENTITY, START, fill).close()


@pytest.fixture
def made(tmp_path: Path) -> Path:
    """A complete data directory that nobody uses."""
    make(tmp_path / "data")
    return tmp_path / "data"


def test_a_new_directory_is_made_private_and_has_no_identity(tmp_path: Path) -> None:
    path = tmp_path / "not" / "there" / "yet"
    with lock(path) as directory:
        assert directory.identity() is None
        assert directory.check() is None
    assert path.stat().st_mode & 0o777 == 0o700


def test_a_created_directory_can_be_opened(made: Path) -> None:
    with lock(made) as directory:
        assert directory.check() == IDENTITY
        data = directory.open()
        assert data.generation == "1"
        assert data.state_engine.get(b"m") == b"first state"
        assert data.log.initial_state() == (HardState(1, MemberId(0), 1), START.conf_state)
        data.close()


def test_a_volume_with_only_lost_and_found_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "data" / "lost+found").mkdir(parents=True)
    make(tmp_path / "data")
    with lock(tmp_path / "data") as directory:
        assert directory.check() == IDENTITY


def test_a_second_process_is_locked_out_until_the_first_releases_the_lock(made: Path) -> None:
    first = lock(made)
    with pytest.raises(DataDirectoryLockedError, match="another process"):
        lock(made)
    first.close()
    first.close()
    lock(made).close()


def test_the_lock_ends_with_its_process(made: Path) -> None:
    code = (
        "import sys; from kvnode.storage.directory.data_dir import *; from kvnode.storage.engines import *;"
        "d = DataDirectory(sys.argv[1], DiskEngines()); print('locked', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code, str(made)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "locked\n"
        with pytest.raises(DataDirectoryLockedError):
            lock(made)
        process.kill()
        process.wait(DEADLINE_S)
    lock(made).close()


def test_the_error_for_an_etcd_data_directory_says_how_to_migrate(tmp_path: Path) -> None:
    (tmp_path / "member" / "snap").mkdir(parents=True)
    (tmp_path / "member/snap/db").write_bytes(bytes(4096))
    with lock(tmp_path) as directory, pytest.raises(DataDirectoryForeignError, match=r"etcd.*restore"):
        directory.check()


def test_other_files_are_left_alone(tmp_path: Path) -> None:
    others = [tmp_path / name for name in ("member/notes", "log/member.log", "log/a.tmp", ".keep")]
    for file in others:
        file.parent.mkdir(exist_ok=True)
        file.write_text("kept")
    with lock(tmp_path) as directory:
        assert directory.check() is None
        assert [path.name for path in directory.other_files()] == [".keep", "member"]
        directory.create(IDENTITY, START, fill).close()
        directory.open().close()
    assert [file.read_text() for file in others] == ["kept"] * len(others)


def test_a_removed_member_does_not_come_back(made: Path) -> None:
    with lock(made) as directory:
        directory.mark_removed()
        with pytest.raises(DataDirectoryRemovedError, match="member a1 of cluster c1 was removed"):
            directory.check()
    with lock(made) as directory, pytest.raises(DataDirectoryRemovedError):
        directory.check()


def test_a_removed_member_leaves_an_emptied_directory_empty(made: Path) -> None:
    with lock(made) as directory:
        shutil.rmtree(made)
        made.mkdir()
        directory.mark_removed()
    assert not any(made.iterdir())


@pytest.mark.parametrize("lost", ["log", "state-1"])
def test_an_identity_without_its_data_is_a_lost_disk(made: Path, lost: str) -> None:
    shutil.rmtree(made / lost)
    with lock(made) as directory:
        with pytest.raises(DataDirectoryLostError, match="is missing"):
            directory.check()
        with pytest.raises(DataDirectoryLostError):
            directory.open()


def test_the_state_that_the_log_names_must_be_there(made: Path) -> None:
    (made / "state-1").rename(made / "state-2")
    with lock(made) as directory, pytest.raises(DataDirectoryLostError, match="state-1"):
        directory.open()
    assert (made / "state-2").is_dir()


def test_an_emptied_log_directory_is_not_a_new_log(made: Path) -> None:
    for file in (made / "log").iterdir():
        file.unlink()
    with lock(made) as directory, pytest.raises(StorageCorruptError):
        directory.open()
    with lock(made) as directory, pytest.raises(StorageCorruptError):
        directory.open()


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda text: b"", id="empty"),
        pytest.param(lambda text: text[: len(text) // 2], id="cut"),
        pytest.param(lambda text: b"[]", id="a-list"),
        pytest.param(lambda text: text.replace(b"a1", b"a2"), id="another-id"),
        pytest.param(lambda text: text.replace(b"checksum", b"checksun"), id="no-checksum"),
    ],
)
def test_a_damaged_identity_is_not_treated_as_missing(made: Path, damage: Callable[[bytes], bytes]) -> None:
    file = made / "identity.json"
    file.write_bytes(damage(file.read_bytes()))
    with lock(made) as directory:
        with pytest.raises(DataDirectoryDamagedError):
            directory.check()
        with pytest.raises(DataDirectoryDamagedError):
            directory.create(IDENTITY, START, fill)


def test_every_flipped_bit_of_the_identity_is_found_or_harmless(made: Path) -> None:
    file = made / "identity.json"
    text = file.read_bytes()
    with lock(made) as directory:
        for at in range(len(text)):
            for bit in range(8):
                file.write_bytes(text[:at] + bytes([text[at] ^ 1 << bit]) + text[at + 1 :])
                try:
                    assert directory.identity() == IDENTITY
                except DataDirectoryDamagedError:
                    pass


def test_the_identity_is_readable_json_with_hexadecimal_ids(made: Path) -> None:
    fields = json.loads((made / "identity.json").read_bytes())
    assert fields["cluster_id"] == "00000000000000c1"
    assert fields["member_id"] == "00000000000000a1"
    assert fields["format_version"] == 5


def test_creating_twice_is_refused(made: Path) -> None:
    with lock(made) as directory, pytest.raises(DataDirectoryForeignError, match="already holds"):
        directory.create(IDENTITY, START, fill)


class Failing(DiskEngines):
    """Fails to create one of the databases."""

    def __init__(self, what: str) -> None:
        super().__init__()
        self.what = what

    def log(self, path: Path, *, create: bool) -> WalEngine:
        if self.what == "log":
            raise StorageError(str(path), "no")
        return super().log(path, create=create)

    def state(self, path: Path, *, create: bool, log: LogEngine | None = None) -> LevelDbEngine:
        if self.what == "state":
            raise StorageError(str(path), "no")
        return super().state(path, create=create, log=log)


@pytest.mark.parametrize("what", ["state", "fill", "log"])
def test_an_interrupted_first_start_can_be_repeated(tmp_path: Path, what: str) -> None:
    def failing_fill(engine: Engine) -> None:
        fill(engine)
        if what == "fill":
            raise StorageError("state", "no")

    path = tmp_path / "data"
    with DataDirectory(path, Failing(what)) as directory, pytest.raises(StorageError):
        directory.create(IDENTITY, START, failing_fill)
    with lock(path) as directory:
        assert directory.check() is None
    make(path)
    with lock(path) as directory:
        assert directory.check() == IDENTITY
        data = directory.open()
        assert data.state_engine.get(b"m") == b"first state"
        data.close()


def test_a_log_in_use_is_not_deleted_because_its_identity_is_gone(made: Path) -> None:
    with lock(made) as directory:
        data = directory.open()
        data.log.save(HardState(1, MemberId(0xA1), 1), [Entry(1, 2, EntryKind.NORMAL, b"x")])
        data.close()
        (made / "identity.json").unlink()
        with pytest.raises(DataDirectoryDamagedError, match="is missing, but there is a log"):
            directory.create(IDENTITY, START, fill)
    assert (made / "log").is_dir()
    assert (made / "state-1").is_dir()


def test_the_log_decides_in_one_write_which_state_is_current(made: Path) -> None:
    metadata = SnapshotMetadata(50, 2, ConfState((MemberId(0xA1),)))
    with lock(made) as directory:
        data = directory.open()
        refused, engine = directory.stage_state()
        engine.close()
        directory.delete_generation(refused)
        generation, staged = directory.stage_state()
        batch = staged.batch()
        batch.put(b"m", b"second state")
        staged.write(batch)
        directory.sync_state(generation, staged)
        staged.close()
        data.close()
    with lock(made) as directory:  # a crash before the switch
        data = directory.open()
        assert (data.generation, data.state_engine.get(b"m")) == ("1", b"first state")
        assert not directory.state_path(generation).exists()
        generation, staged = directory.stage_state()
        batch = staged.batch()
        batch.put(b"m", b"second state")
        staged.write(batch)
        directory.sync_state(generation, staged)
        data.log.save(HardState(2, MemberId(0), 50), (), metadata, state_generation=generation)
        staged.close()
        data.close()
    with lock(made) as directory:  # and one after it
        assert directory.check() == IDENTITY
        data = directory.open()
        assert (data.generation, data.state_engine.get(b"m")) == (generation, b"second state")
        assert not (made / "state-1").exists()
        assert data.log.snapshot() == metadata
        data.close()


def test_damage_in_either_database_is_reported_and_nothing_stays_open(made: Path) -> None:
    for name in ("log/*.wal", "state-1/MANIFEST-*"):
        file = max(made.glob(name))
        before = file.read_bytes()
        file.write_bytes(before[:20] + bytes([before[20] ^ 1]) + before[21:])
        with lock(made) as directory, pytest.raises(StorageCorruptError):
            directory.open()
        file.write_bytes(before)
        with lock(made) as directory:
            directory.open().close()


def test_a_path_that_is_a_file_is_an_error_with_its_reason(tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(b"")
    with pytest.raises(DataDirectoryError, match="can't be used: it is not a directory"):
        lock(tmp_path / "data")


def test_an_unknown_format_version_is_refused_without_touching_it(made: Path) -> None:
    fields = {"format_version": 6, "cluster_id": "c1", "member_id": "a1"}
    text = json.dumps(fields | {"checksum": _checksum(fields)})
    (made / "identity.json").write_text(text)
    with (
        lock(made) as directory,
        pytest.raises(DataDirectoryError, match="format version 6; this kvnode reads only 3 to 5"),
    ):
        directory.check()


def test_a_copy_of_a_directory_keeps_the_time_when_its_member_was_created(made: Path) -> None:
    for file in made.iterdir():
        os.utime(file, (0, 0))
    with lock(made) as directory:
        assert directory.last_founded_s() == pytest.approx(time.time(), abs=600)


def test_an_upgrade_from_0_1_0_does_not_make_a_member_look_new(made: Path) -> None:
    fields = {"format_version": 3, "cluster_id": "c1", "member_id": "a1"}
    (made / "identity.json").write_text(json.dumps(fields | {"checksum": _checksum(fields)}))
    (made / "founded").unlink(missing_ok=True)
    with lock(made) as directory:
        directory.open().close()
        assert directory.last_founded_s() == 0


def test_a_parent_that_cannot_be_listed_is_no_obstacle(tmp_path, monkeypatch):
    tmp_path.chmod(0o333)
    monkeypatch.chdir(tmp_path)
    engines, user = DiskEngines(), os.geteuid()
    os.seteuid(user or 65534)  # root may list everything
    try:
        for _ in range(2):
            with DataDirectory("data", engines) as directory:
                assert directory.check() is None
    finally:
        os.seteuid(user)
        tmp_path.chmod(0o700)
