"""What people, their tools and earlier versions do to a directory that has its data in ``member``."""

import itertools
import shutil
import subprocess
from contextlib import closing

import pytest
from kvnode.etcd_scripts.folder import make_member_folder
from kvnode.etcd_scripts.ownership import check_folder
from kvnode.raft.storage import genesis
from kvnode.storage.directory import migration
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.inspection import inspect
from kvnode.storage.directory.layout import HOME
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import DataDirectoryForeignError, DataDirectoryLockedError, StorageError
from kvnode.storage.seal import seal_record
from kvnode.storage.wal import engine as wal

NAMES = ["founded", "identity.json", "log", "state-1"]


def make(path, *, is_inside=True):
    """Make a directory with links, as 0.10.0 did."""
    start = genesis([1])

    def fill(engine):
        batch = engine.batch()
        batch.put(b"key", b"kept")
        batch.put(*seal_record(1, start.index, start.term, 1, 0))
        engine.write(batch)

    with DataDirectory(path, DiskEngines()) as data:
        data.create(Identity(cluster_id=1, member_id=1), start, fill, in_member_folder=is_inside).close()
    make_member_folder(data.paths)
    for name in NAMES if is_inside else ():
        (path / name).symlink_to(f"{HOME}/{name}")
    return path


def read(path, wal_dir=None):
    with DataDirectory(path, DiskEngines(), wal_dir=wal_dir) as data, closing(data.open()) as opened:
        check_folder(data.paths, data.identity())
        return opened.state_engine.get(b"key")


def links(path):
    return sorted(each.name for each in path.iterdir() if each.is_symlink())


def sh(script, folder):
    subprocess.check_call(["sh", "-ec", script], cwd=folder)


@pytest.mark.parametrize(
    "script",
    [
        "cp -a a b",
        "cp -rL a b",
        "mkdir b; tar ch -C a . | tar x -C b",
        f"cp -rL a b; rm -r b/{HOME}/log/* b/{HOME}/state-1/*",
        "mkdir b; cp -r a/member b",
        "mkdir -p b/member; cp -r a/member/snap a/member/wal b/member",
        "mv a b; cp b/identity.json new; mv new b/identity.json",
        f"mv a b; rm b/state-1; mv b/{HOME}/state-1 b",
    ],
)
def test_a_copy_has_the_data_and_loses_its_links(tmp_path, script):
    make(tmp_path / "a")
    sh(f"{script}; rm -rf a", tmp_path)
    with inspect(tmp_path / "b", DiskEngines()) as found, found.state() as state:
        assert state.get(b"key") == b"kept"
    assert (read(tmp_path / "b"), links(tmp_path / "b")) == (b"kept", [])


@pytest.mark.parametrize("content", ["touch log/etcd.log", ":"])
def test_a_folder_for_log_files_stays_and_does_not_hide_the_log(tmp_path, content):
    sh(f"rm log; mkdir log; {content}", make(tmp_path))
    assert read(tmp_path) == b"kept"
    assert (tmp_path / "log").is_dir()


def test_the_link_to_the_log_stays_if_it_leads_to_a_log_file(tmp_path):
    sh("touch log/etcd.log", make(tmp_path))
    assert read(tmp_path) == b"kept"
    assert (tmp_path / "log/etcd.log").exists()


@pytest.mark.parametrize(
    "replacement",
    [
        "mkdir $name",
        "touch $name",
        "printf $target > $name",
        "ln -s /rsyncd-munged/$target $name",
        "ln -s $PWD/../a/$target $name",
        "ln -s ./$target $name",
        "cp -r $target $name",
        "cp -r $target $name; rm -f state-1/*.log",
    ],
)
def test_the_data_stay_in_place_whatever_became_of_the_links(tmp_path, replacement, caplog):
    copy = shutil.copytree(make(tmp_path / "a"), tmp_path / "b", symlinks=True)
    sh(
        f"rm {' '.join(NAMES)}; for name in {' '.join(NAMES)}; do target={HOME}/$name; {replacement}; done",
        copy,
    )
    folders = {name: (copy / HOME / name).stat().st_ino for name in ("log", "state-1")}
    with inspect(copy, DiskEngines()) as found, found.state() as state:
        assert state.get(b"key") == b"kept"
    assert (read(copy), links(copy)) == (b"kept", [])
    assert {name: (copy / HOME / name).stat().st_ino for name in folders} == folders
    assert "delete" not in caplog.text
    assert any(copy.glob("replaced-*")) == replacement.startswith("cp")


def test_a_directory_survives_pythons_zip(tmp_path):
    shutil.unpack_archive(
        shutil.make_archive(tmp_path / "saved", "zip", make(tmp_path / "a")), tmp_path / "b"
    )
    assert (read(tmp_path / "b"), links(tmp_path / "b")) == (b"kept", [])


def test_the_log_moves_to_a_wal_dir_and_comes_back(tmp_path):
    data = make(tmp_path / "a")
    sh(f"mkdir wal; mv a/{HOME}/log wal/log", tmp_path)
    assert read(data, tmp_path / "wal") == b"kept"
    sh("test ! -e a/log; mv wal/log a/log", tmp_path)
    assert (read(data), links(data)) == (b"kept", [])


def test_older_data_survive_the_deletion_of_the_folder(tmp_path):
    read(make(tmp_path, is_inside=False))
    sh("rm -r member", tmp_path)
    assert (read(tmp_path), links(tmp_path)) == (b"kept", [])


@pytest.mark.parametrize("syncs", range(0, 2 * len(NAMES), 2))
def test_older_data_move_in_on_request_even_after_a_crash(tmp_path, monkeypatch, syncs):
    def crash(_):
        if next(count) == syncs:
            raise KeyboardInterrupt

    count = itertools.count()
    sh(f"mkdir {HOME}", make(tmp_path, is_inside=False))
    monkeypatch.setattr(migration, "sync_directory", crash)
    with pytest.raises(KeyboardInterrupt):
        read(tmp_path)
    assert (read(tmp_path), links(tmp_path)) == (b"kept", [])


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("mkdir b; cp -r old/member b", "whose data are not here"),
        ("mv old b; rm -r b/member; mv new/member b", "other data in the folder"),
        ("mv old b; rm -r b/member b/state-1/log-owner; mv new/member b", "other data in the folder"),
        (f"mkdir b old/{HOME}; cp -r old/member b", "whose data are not here"),
        ("cp -rL new b; for f in b/log/*.wal; do echo >> $f; done", "other data in the folder"),
        ("mv old b; rm -r b/member b/log; mv new/member b", "other data in the folder"),
        ("mv old b; echo 7 1 > b/run-count; touch b/member/imported-by-kvnode", "restores nothing"),
        (f"mv new b; echo 7 1 > b/{HOME}/run-count; echo 8 5 > b/member/wal/run-count", "restores nothing"),
        (f"mkdir b; ln -s $PWD/new/{HOME}/* b", "belongs to another data directory"),
        ("mv new b; seq 100 | tee b/member/wal/*.wal", "has a log of etcd"),
    ],
)
def test_a_doubtful_directory_is_refused(tmp_path, script, error):
    make(tmp_path / "new"), make(tmp_path / "old", is_inside=False)
    sh(script, tmp_path)
    with pytest.raises(DataDirectoryForeignError, match=error):
        read(tmp_path / "b")


def test_two_directories_cannot_share_the_folder(tmp_path):
    sh("mkdir b; ln -s ../a/member b", tmp_path)
    with DataDirectory(make(tmp_path / "a"), DiskEngines()), pytest.raises(DataDirectoryLockedError):
        read(tmp_path / "b")


def test_empty_folders_may_be_made_in_advance(tmp_path):
    sh("mkdir -p member/snap member/wal", tmp_path)
    assert read(make(tmp_path)) == b"kept"


def test_a_running_member_does_not_write_into_a_folder_that_has_replaced_its_own(tmp_path, monkeypatch):
    monkeypatch.setattr(wal, "PATH_CHECK_INTERVAL_S", 0.0)
    make(tmp_path / "restored")
    with DataDirectory(make(tmp_path / "a"), DiskEngines()) as data, closing(data.open()) as opened:
        sh("mkdir old; mv a/member old; mv restored/member a", tmp_path)
        with pytest.raises(StorageError, match="was replaced while the member ran"):
            opened.log_engine.write(opened.log_engine.batch())
    assert read(tmp_path / "a") == read(tmp_path / "old") == b"kept"
