"""``member/snap/db`` is a whole database wherever it is kept, and never stops its member."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kvclient import KvClientError
from kvclient.sync import Client
from kvnode.etcd_files.opening import open_snapshot
from kvnode.etcd_files.schema import OWN_PREFIXES
from kvtest.commands import call_kvctl
from kvtest.etcd_versions import restore_flags
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.released.checkouts import released_kvnode
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.offline import SnapshotFileError, defragment_directory, hash_of

pytestmark = pytest.mark.slow

FLAGS = {"etcd-db-file": "always", "bcrypt-cost": "4"}


@pytest.fixture
def member(start, tmp_path):
    return start(MemberProcess("m", tmp_path, flags=FLAGS))


def database(member):
    return member.data_dir / "member/snap/db"


def put(member, count=1, size=10):
    with Client(member.client_url, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as kv:
        return [kv.put("k", os.urandom(size)) for _ in range(count)][-1]


def ctl(member, *arguments):
    patience = f"--dial-timeout={DEADLINE_S:g}s", f"--command-timeout={DEADLINE_S:g}s"
    done = call_kvctl([member.client_url], *patience, *map(str, arguments))
    assert done.code == 0, done.error_text


def wait_current(member):
    def is_equal():
        copy = shutil.copyfile(database(member), member.data_dir.parent / "copy")
        return hash_of(copy).hash == member.hash_kv().hash

    wait_until(is_equal, ignoring=(OSError, SnapshotFileError))


def test_it_shrinks_after_a_compaction_or_a_defragmentation_and_is_never_missing(member):
    for count in 25, 8:
        ctl(member, "compaction", "--physical", put(member, count, 1 << 20))
        if count == 8:
            ctl(member, "defrag")
        wait_until(lambda: database(member).stat().st_size < 9 << 20)
        put(member)
        wait_current(member)
    assert "is not a backup" not in member.log_text


def test_a_restart_continues_the_file_and_repairs_damage(member, start):
    with database(member).open("rb") as first:
        for is_clean in True, False:
            put(member)
            member.restart(is_clean=is_clean)
            wait_current(member)
            assert os.fstat(first.fileno()).st_nlink == 1
    member.kill()
    database(member).write_bytes(
        re.sub(rb"(?s)position.{8}", b"position12345678", database(member).read_bytes())
    )
    wait_current(start(member))
    for damage in lambda data: data[:10_000], lambda data: data[:200], lambda data: b"x" * 8192 + data[8192:]:
        member.kill()
        database(member).write_bytes(damage(database(member).read_bytes()))
        wait_current(start(member))
    database(member).unlink()
    wait_current(member)


def test_changes_without_a_new_revision_reach_the_file_one_by_one(member, tmp_path):
    def records(file):
        with open_snapshot(file) as snapshot:
            return [record for record in snapshot.records() if not record[0].startswith(OWN_PREFIXES)]

    def is_equal():
        return records(shutil.copyfile(database(member), tmp_path / "copy")) == records(tmp_path / "saved")

    for line in (
        "lease grant 600",
        "user add root:x",
        "user grant-role root root",
        "auth enable",
        "auth disable",
    ):
        ctl(member, "--user=root:x", *line.split())
        ctl(member, "--user=root:x", "snapshot", "save", tmp_path / "saved", "--format=etcd")
        wait_until(is_equal)


def test_an_offline_defragmentation_erases_compacted_values(member, start):
    ctl(member, "put", "k", "secret")
    ctl(member, "compaction", "--physical", put(member))
    member.terminate()
    assert b"secret" in database(member).read_bytes()
    database(member).chmod(0o640)
    defragment_directory(member.data_dir)
    assert database(member).stat().st_mode & 0o777 == 0o640
    assert b"secret" not in database(member).read_bytes()
    wait_current(start(member))


@pytest.mark.parametrize("kind", ["earlier", "of a lost volume", "etcd", "etcd cut", "kvcluster"])
def test_a_file_that_was_put_there_is_refused_and_the_advice_works(member, start, tmp_path, kind):
    saved, is_own = tmp_path / "saved", kind in ("earlier", "of a lost volume")
    if is_own:
        member.terminate()
        shutil.copy(database(member), saved)
        if kind != "earlier":
            member.wipe()
        start(member)
    else:
        ctl(member, "snapshot", "save", saved, "--format", kind.split()[0])
    revision = put(member)
    member.kill()
    database(member).unlink()
    database(member).write_bytes(saved.read_bytes()[: 16384 if kind == "etcd cut" else None])
    member.start()
    assert member.wait_exit() == 11
    if is_own:
        os.unlink(member.log_text.rpartition("present data, delete ")[2].strip())
    else:
        assert "holds one word" in member.log_text
        database(member).write_text("word")
    assert put(start(member)) == revision + 1
    wait_current(member)


def is_behind(member):
    return "\nkvnode_db_file_withdrawn 1" in member.http_get("/metrics")[1]


def files_in_snap(member):
    return sorted(set(os.listdir(database(member).parent)) - {"kvnode"})


def test_never_keeps_the_file_if_it_is_the_last_copy(member):
    revision = put(member)
    member.terminate()
    (member.home / "state-1/CURRENT").unlink()
    member.flags["etcd-db-file"] = "never"
    member.start()
    assert member.wait_exit() == 13
    assert "may lack the latest writes" in member.log_text
    assert hash_of(database(member)).hash_revision == revision


def test_never_removes_even_a_damaged_file(member, start):
    member.kill()
    database(member).write_bytes(b"x" * 10_000)
    database(member).with_suffix(".tmp").touch()
    for mode in "never", "auto":
        member.flags["etcd-db-file"] = mode
        member.restart(is_clean=True)
        put(member)
        assert (files_in_snap(member), is_behind(member)) == ([], False)
    assert "is not a backup" not in member.log_text


def test_a_torn_copy_of_a_running_member_says_how_to_get_the_data(member, start, tmp_path):
    revision = put(member)
    wait_current(member)
    shutil.copytree(member.data_dir / "member", tmp_path / "torn/member")
    put(member)
    member.terminate()
    state = "member/snap/kvnode/state-1"  # It comes last in the order of names.
    shutil.copytree(member.data_dir / state, tmp_path / "torn" / state, dirs_exist_ok=True)
    member.wipe()
    member.flags["data-dir"] = str(tmp_path / "torn")
    member.start()
    assert member.wait_exit() != 0
    advice = re.findall(r"copy of a running member.* `kvctl (.*?)`", member.log_text)[-1]
    member.flags["data-dir"] = str(member.data_dir)
    ctl(member, *advice.split(), *restore_flags(member))
    assert put(start(member)) == revision + 1


@pytest.fixture
def on_small_disk(tmp_path):
    """A member that has not started yet. Its reserve is 40 MiB."""
    member = MemberProcess("m", tmp_path, flags=FLAGS)
    member.data_dir.mkdir()
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=400m", "none", member.data_dir]):
        pytest.skip("needs the right to mount")
    yield member
    member.kill()
    subprocess.check_call(["umount", member.data_dir])


def leave_free(member, mib):
    filler = member.data_dir / "filler"
    filler.unlink(missing_ok=True)
    with filler.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(member.data_dir).free - (mib << 20))
    return filler


@pytest.mark.outside
def test_on_a_tight_disk_it_stays_whole_and_catches_up_later(on_small_disk, start, tmp_path):
    member = start(on_small_disk)
    revision = put(member, 50, 1 << 20)
    wait_current(member)
    filler = leave_free(member, 79)
    last = put(member, 4, 1 << 20)
    wait_until(lambda: is_behind(member) and "too little free space" in member.log_text)
    for is_clean in True, False:  # The file lacks these runs, but is no copy that was put there.
        member.restart(is_clean=is_clean)
    subprocess.check_call(["cp", "-a", database(member), tmp_path / "backup"])
    assert revision <= hash_of(tmp_path / "backup").hash_revision < last
    assert is_behind(member)
    filler.unlink()
    wait_until(lambda: not is_behind(member))
    wait_current(member)
    assert "NOSPACE" not in member.log_text

    filler = leave_free(member, 30)
    wait_until(lambda: re.search("--etcd-db-file=never frees.*raising the NOSPACE", member.log_text))
    member.kill()
    with filler.open("ab", buffering=0) as file, pytest.raises(OSError, match="No space"):
        file.writelines(bytes(4096) for _ in range(100_000))
    member.flags["etcd-db-file"] = "never"
    # Without one free block, the data can't be opened. That failure deletes the file.
    member.start()
    assert member.wait_exit() == 1
    assert "is now deleted; start again" in member.log_text
    member.restart()
    wait_until(lambda: put(member), ignoring=KvClientError)


@pytest.mark.nightly
@pytest.mark.outside
@pytest.mark.parametrize(("free_mib", "mib"), [(64, 16), (60, 30)])
def test_a_file_that_cannot_be_rewritten_leaves_the_freed_space_to_the_member(
    on_small_disk, start, free_mib, mib
):
    member = start(on_small_disk)
    revision = put(member, 40, 1 << 20)
    put(member, 80, 1 << 20)
    wait_current(member)
    leave_free(member, free_mib)
    ctl(member, "compaction", "--physical", revision)
    wait_until(lambda: is_behind(member) and shutil.disk_usage(member.data_dir).free > 90 << 20)
    size_bytes = database(member).stat().st_size
    put(member, mib, 1 << 20)
    assert member.terminate() == 0  # it tries once more to update the file
    assert (database(member).stat().st_size, "NOSPACE" in member.log_text) == (size_bytes, False)


@pytest.mark.parametrize(
    ("releases", "is_tight"),
    [
        pytest.param(
            releases, is_tight, marks=[] if releases == "52eba8b2" and is_tight else pytest.mark.nightly
        )
        # Data that 0.4.0 has made are flat, and those of 0.5.0 nested.
        for releases in ("fceea2f9", "52eba8b2", "fceea2f9 52eba8b2")
        for is_tight in (False, True)
    ],
)
@pytest.mark.outside
def test_directories_of_040_and_050_open_and_get_a_whole_file(
    on_small_disk, start, tmp_path, releases, is_tight
):
    member = on_small_disk
    ours = member.command
    member.flags.pop("etcd-db-file")
    for release in releases.split():
        old = released_kvnode(release, tmp_path)
        member.command = (*old, "--etcd-db-file=always") if release == "52eba8b2" else old
        revision = put(start(member), 6, 1 << 20)
        filler = leave_free(member, 68 if is_tight else 200)
        if is_tight and release == "52eba8b2":
            wait_until(lambda: database(member).lstat().st_size < 100)  # It has withdrawn the file.
            leave_free(member, 68)
        member.terminate()
    member.command = (*ours, "--etcd-db-file=always") if releases == "fceea2f9" else ours
    assert put(start(member)) == revision + 1
    if is_tight:
        # A start script that found a file before the upgrade must find one after it.
        assert (database(member).is_file(), is_behind(member)) == ("52eba8b2" in releases, True)
        member.restart()
        filler.unlink()
    wait_current(member)
    wait_until(lambda: files_in_snap(member) == ["db"])
    assert "NOSPACE" not in member.log_text


@pytest.mark.parametrize("name", ["etcd", "kvnode"])
def test_never_keeps_a_placeholder_of_050_only_for_scripts(member, start, tmp_path, name):
    member.terminate()
    database(member).write_text("no-backup-use-snapshot-save\n")
    (tmp_path / name).symlink_to(Path(sys.executable).with_name("kvnode"))
    member.command = (str(tmp_path / name),)
    member.flags["etcd-db-file"] = "never"
    assert database(start(member)).exists() == (name == "etcd")


def test_it_follows_a_leaders_snapshot(tmp_path):
    flags = FLAGS | {"snapshot-count": "10", "snapshot-catchup-entries": "5"}
    with ClusterProcesses(tmp_path, 3, flags=flags) as cluster:
        behind, other = cluster.followers()
        behind.kill()
        index = other.status().raftIndex
        running = [each for each in cluster if each is not behind]
        wait_until(lambda: put(other, 20) and all(each.compacted_index > index for each in running))
        behind.restart()
        put(behind)
        wait_current(behind)
        assert "continuing from the leader's snapshot" in behind.log_text
