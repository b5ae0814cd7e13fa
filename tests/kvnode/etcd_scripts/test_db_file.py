"""A copy of a member's ``member/snap/db`` has its data, or fails."""

import os
import re
import shutil
import subprocess
from urllib.request import ProxyHandler, build_opener

import pytest
from kvclient.sync import Client
from kvnode.etcd_files.opening import open_snapshot
from kvnode.etcd_files.schema import OWN_PREFIXES
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.offline import SnapshotFileError, defragment_directory, hash_of

pytestmark = pytest.mark.slow
needs_sys = pytest.mark.skipif(not os.path.exists("/sys/class/net/lo"), reason="needs Linux's /sys")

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
    assert "is no backup" not in member.log_text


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
    member.kill()
    os.truncate(database(member), 10_000)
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


def assert_unreadable(member):
    with build_opener(ProxyHandler({})).open(f"{member.client_url}/metrics", timeout=DEADLINE_S) as page:
        assert b"\nkvnode_db_file_withdrawn 1" in page.read()
    script = "test -f $0 -a -s $0 && ! cp $0 a && ! gzip < $0 > b && cp -a $0 c && ! test -s c"
    subprocess.check_call(["sh", "-c", script, database(member)], cwd=member.data_dir.parent)
    with pytest.raises(SnapshotFileError, match="has no data"):
        hash_of(database(member))


@needs_sys
@pytest.mark.outside
def test_a_file_that_is_turned_off_is_not_left_outdated(member):
    member.flags["etcd-db-file"] = "never"
    (unfinished := database(member).with_suffix(".tmp")).touch()
    member.restart()
    assert not unfinished.exists()
    assert_unreadable(member)


@needs_sys
@pytest.mark.outside
def test_it_gives_way_on_a_small_disk_and_comes_back(start, tmp_path):
    member = MemberProcess("m", tmp_path, flags=FLAGS)
    member.data_dir.mkdir()
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=300m", "none", member.data_dir]):
        pytest.skip("needs the right to mount")
    try:
        wait_current(start(member))
        put(member, 140, 1 << 20)
        wait_until(lambda: "too little free space" in member.log_text)
        assert_unreadable(member)
        subprocess.check_call(["mount", "-o", "remount,size=500m", member.data_dir])
        wait_current(member)
        assert "NOSPACE" not in member.log_text
        member.kill()
        assert subprocess.call(["cp", "--sparse=never", "/dev/zero", member.data_dir / "filler"])
        put(start(member))
        assert_unreadable(member)
    finally:
        member.kill()
        subprocess.check_call(["umount", member.data_dir])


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
