"""Members start on what `etcdutl snapshot restore` has made, as etcd's runbooks expect."""

import os
import shutil
from pathlib import Path

import pytest
from kvclient.sync import Client
from kvnode.etcd_scripts.folder import set_imported_aside
from kvnode.etcd_scripts.importing import UsedByEtcdError, import_restored
from kvnode.storage.directory.identity import read_identity
from kvnode.storage.errors import DataDirectoryForeignError
from kvtest.etcd_versions import Etcd, etcdctl, under_etcds_names
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.released.checkouts import RELEASES, released_kvnode
from kvtest.waiting import DEADLINE_S
from kvtools.offline import snapshot_file_status

pytestmark = [pytest.mark.outside, pytest.mark.slow]


@pytest.fixture(scope="module")
def snapshots(tmp_path_factory):
    """A folder with the snapshots "old" and "new", in which the key has that value."""
    folder = tmp_path_factory.mktemp("etcd")
    with ClusterProcesses(folder, command=Etcd().member("any", folder).command) as (etcd,):
        for value in ("old", "new"):
            etcdctl(etcd, "put", "key", value)
            etcdctl(etcd, "snapshot", "save", folder / value)
    return folder


@pytest.fixture
def restored(snapshots, tmp_path):
    member = MemberProcess("m", tmp_path)
    Etcd().restore(snapshots / "new", member)
    return member


def read(member):
    with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        record = client.get("key")
        return record.text, record.mod_revision


def run_etcd_on(member, start):
    etcd = Etcd().member(member.name, member.data_dir.parent)
    etcdctl(start(etcd), "put", "key", "by etcd")
    etcd.kill()


def test_three_members_form_one_cluster_and_keep_etcds_files(snapshots, tmp_path):
    cluster = ClusterProcesses(tmp_path, 3)
    for member in cluster:
        Etcd().restore(snapshots / "new", member)
    database = cluster[0].data_dir / "member/snap/db"
    before = database.read_bytes()
    with cluster:
        assert [read(member) for member in cluster] == [("new", 3)] * 3
        etcdctl(cluster[0], "put", "key", "later")
        cluster.stop()
        cluster.start()
        assert read(cluster[1]) == ("later", 4)
    assert database.with_suffix(".imported").read_bytes() == before


def test_a_restore_may_have_another_name_a_wal_dir_and_a_raised_revision(snapshots, start, tmp_path):
    default, member = MemberProcess("default", tmp_path), MemberProcess("m", tmp_path)
    flags = (f"--wal-dir={tmp_path}/wal", "--bump-revision=100", "--mark-compacted")
    Etcd().restore(snapshots / "new", default, *flags)
    member.flags |= {"data-dir": str(default.data_dir), "wal-dir": f"{tmp_path}/wal"}
    start(member).restart()
    assert (read(member), member.status().header.revision) == (("new", 3), 103)


def test_different_snapshots_give_different_clusters(snapshots, tmp_path):
    cluster = ClusterProcesses(tmp_path, 2)
    for member, name in zip(cluster, ("old", "new"), strict=True):
        Etcd().restore(snapshots / name, member)
        import_restored(member.data_dir, None)
    assert len({read_identity(member.data_dir).cluster_id for member in cluster}) == 2


def test_a_directory_on_which_etcd_has_run_is_left_alone(restored, start):
    run_etcd_on(restored, start)
    with pytest.raises(UsedByEtcdError):
        import_restored(restored.data_dir, None)
    assert [path.name for path in restored.data_dir.iterdir()] == ["member"]


def test_writes_of_etcd_after_the_import_stop_the_member(restored, start):
    import_restored(restored.data_dir, None)
    run_etcd_on(restored, start)
    restored.start()
    assert restored.wait_exit() == 11
    assert "have changed since their import" in restored.log_text


def test_a_second_restore_that_replaces_only_etcds_folder_is_noticed(restored, snapshots, tmp_path):
    import_restored(restored.data_dir, None)
    again = MemberProcess("again", tmp_path)
    Etcd().restore(snapshots / "old", again)
    shutil.rmtree(restored.data_dir / "member")
    shutil.move(again.data_dir / "member", restored.data_dir)
    with pytest.raises(DataDirectoryForeignError, match="a new restore of etcd"):
        import_restored(restored.data_dir, None)


@pytest.mark.parametrize(("name", "time_s"), [("old", 1000), ("new", 2000)])
def test_a_second_restore_that_is_copied_over_the_first_is_noticed(
    restored, snapshots, tmp_path, name, time_s
):
    database = restored.data_dir / "member/snap/db"
    os.utime(database, (1000, 1000))
    import_restored(restored.data_dir, None)
    if name == "old":  # the same snapshot can give the same bytes
        again = MemberProcess("again", tmp_path)
        Etcd().restore(snapshots / name, again)
        shutil.copy(again.data_dir / "member/snap/db", database)
    os.utime(database, (time_s, time_s))
    with pytest.raises(DataDirectoryForeignError, match="have changed since their import"):
        import_restored(restored.data_dir, None)


def test_the_directory_may_be_copied_and_etcds_files_deleted(restored, tmp_path):
    os.utime(restored.data_dir / "member/snap/db", (1000, 1000))
    import_restored(restored.data_dir, None)
    copy = shutil.copytree(restored.data_dir, tmp_path / "copy", copy_function=shutil.copy)
    for path in (*copy.glob("member/wal/*"), copy / "member/snap/db"):
        path.unlink()
        import_restored(copy, None)
    assert read_identity(copy) == read_identity(restored.data_dir)


def test_a_member_warns_of_the_outdated_folder_until_it_has_the_data(restored, start):
    start(restored).kill()
    database = restored.data_dir / "member/snap/db"
    (database.parent / "kvnode").mkdir()
    start(restored).restart()
    assert (snapshot_file_status(database).revision, read(restored)) == (3, ("new", 3))
    assert restored.log_text.count("data are beside it") == 1
    import_restored(restored.data_dir, None)


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_under_etcds_name_no_job_copies_the_outdated_database(snapshots, start, tmp_path, has_wal_dir):
    flags = {"wal-dir": f"{tmp_path}/wal"} if has_wal_dir else {}
    ours = [str(under_etcds_names(tmp_path) / "etcd")]
    member = MemberProcess("m", tmp_path, command=ours, flags=flags)
    Etcd().restore(snapshots / "new", member, *(f"--{name}={value}" for name, value in flags.items()))
    before = (database := member.data_dir / "member/snap/db").read_bytes()
    etcdctl(start(member), "put", "key", "later")
    member.terminate()
    assert Etcd().status(database)["revision"] == 4
    assert database.with_suffix(".imported").read_bytes() == before
    for command in released_kvnode(RELEASES[-1], tmp_path), ours:
        member.command = command
        member.restart()
        assert read(member) == ("later", 4)
        etcdctl(member, "put", "other", "")
    member.terminate()
    assert Etcd().status(database)["revision"] == 6
    shutil.rmtree(member.data_dir / "member")
    member.restart(is_clean=True)
    assert read(member) == ("later", 4)


def test_an_earlier_import_can_still_be_copied_with_any_tool(restored, start, tmp_path):
    import_restored(restored.data_dir, None)
    restored.command = [str(under_etcds_names(tmp_path) / "etcd")]
    start(restored).kill()
    copy = shutil.copytree(restored.data_dir, tmp_path / "copy")
    assert snapshot_file_status(copy / "member/snap/db").revision == 3


def test_a_crash_after_etcds_files_were_renamed_does_not_end_the_database(restored, start):
    import_restored(restored.data_dir, None)
    set_imported_aside(restored.data_dir, None)
    start(restored).terminate()
    assert snapshot_file_status(restored.data_dir / "member/snap/db").revision == 3


def test_a_restore_that_replaces_a_new_members_folder_can_be_undone(restored, start, tmp_path):
    (folder := restored.data_dir / "member").rename(tmp_path / "restored")
    etcdctl(start(restored), "put", "key", "own")
    for aside, back, value in ("own", "restored", "new"), ("restored", "own", "own"):
        restored.kill()
        folder.rename(tmp_path / aside)
        (tmp_path / back).rename(folder)
        assert read(start(restored))[0] == value


def test_a_member_that_lost_its_data_does_not_go_back_to_etcds(restored):
    import_restored(restored.data_dir, None)
    (restored.data_dir / "identity.json").unlink()
    for name in ("log", "state-1"):
        shutil.rmtree(restored.data_dir / name)
    with pytest.raises(DataDirectoryForeignError, match="data are gone"):
        import_restored(restored.data_dir, None)


@pytest.mark.parametrize("blocked", ["member/imported-by-kvnode.tmp", "founded"])
def test_an_interrupted_import_is_finished_at_the_next_start(restored, start, blocked):
    obstacle = Path(restored.data_dir, blocked)
    obstacle.mkdir()
    with pytest.raises(IsADirectoryError):
        import_restored(restored.data_dir, None)
    obstacle.rmdir()
    assert read(start(restored)) == ("new", 3)
