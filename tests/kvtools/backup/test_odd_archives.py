"""An archive stays encrypted, its restore uses no revision again, and one odd file in it ends nothing."""

import hashlib
import json
import re
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
import zstandard
from kvclient import CompactedError
from kvclient.sync import Client
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S
from kvtools.backup.archive import Archive
from kvtools.changes.errors import DamagedFileError
from kvtools.stores import Key, open_store

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with ClusterProcesses(tmp_path_factory.mktemp("cluster")) as cluster:
        assert call_kvctl(cluster.endpoints, "put", "key", "value").code == 0
        yield cluster.endpoints[0]


@pytest.fixture
def backup(url: str, tmp_path: Path):
    return lambda command, *options: call_kvctl([url], "backup", command, str(tmp_path / "archive"), *options)


@pytest.fixture
def key(tmp_path: Path) -> str:
    (tmp_path / "key").write_text(Key.generate().text)
    return f"--encryption-key={tmp_path / 'key'}"


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def test_an_encrypted_archive_takes_no_backup_without_a_key(backup, key, tmp_path):
    assert backup("run", key).code == 0
    before = set(tmp_path.rglob("*"))
    assert "is encrypted, but no key was given" in backup("run").error_text
    assert set(tmp_path.rglob("*")) == before
    assert backup("run", key).code == 0


def test_a_key_reads_no_unencrypted_backup_but_an_archive_may_begin_to_use_one(backup, key, tmp_path):
    file = f"--snapshot-file={tmp_path / 'file'}"
    assert backup("run").code == 0
    refused = backup("restore", key, file)
    assert (refused.code, "is not encrypted" in refused.error_text) == (1, True)
    assert backup("restore", file).code == backup("restore", key, "--allow-unencrypted", file).code == 0
    assert [backup(*command, key).code for command in (["run"], ["verify"], ["restore", file])] == [0, 0, 0]


@pytest.mark.parametrize("options", [(), ("--bump-revision=0",)])
def test_a_restore_skips_the_revisions_that_clients_may_have_seen(backup, tmp_path, options):
    assert backup("run").code == 0
    member = MemberProcess("restored", tmp_path)
    names = ("data-dir", "name", "initial-cluster", "initial-advertise-peer-urls")
    assert backup("restore", *options, *(f"--{name}={member.flags[name]}" for name in names)).code == 0
    try:
        member.restart()
        with Client(member.client_url, timeout_s=DEADLINE_S) as client:
            assert client.get("key").value == b"value"
            revision = client.put("next", "1")
            assert revision == 3 if options else revision > 10**9
            if not options:
                with pytest.raises(CompactedError), client.watch("key", start_revision=3) as changes:
                    next(iter(changes))
    finally:
        member.kill()
    # The next restore begins above whatever that cluster has reached, also for several members.
    several = "--initial-cluster=a=http://a:2380,b=http://b:2380", "--name=a", f"--data-dir={tmp_path / 'a'}"
    for done in (backup("restore", *several), backup("restore", f"--snapshot-file={tmp_path / 'next.db'}")):
        assert (
            int(re.search(r"--bump-revision (\d+) --mark-compacted", done.text + done.error_text)[1])
            > revision
        )
    assert not (tmp_path / "a").exists()


@pytest.mark.parametrize(
    "content",
    [
        b"{}",
        b"[" * 200_000,
        b"\xff",
        b"7",
        {"file": "../other"},
        {"file": 7},
        {"size_bytes": "1"},
        {"hash": [1]},
    ],
    ids=lambda content: str(content)[:20],
)
def test_an_odd_manifest_counts_as_damaged(backup, tmp_path, content):
    assert backup("run").code == 0
    (good,) = tmp_path.rglob("*.json")
    data = json.dumps(json.loads(good.read_text()) | content).encode() if type(content) is dict else content
    revision, number, segment, time_ms = map(int, good.name.split("-")[:4])
    stem = f"{revision:019}-{number + 1:012}-{segment:012}-{time_ms + 1:013}"
    good.with_name(f"{stem}-{digest(data)}.json").write_bytes(data)
    good.with_name(f"{stem}.snapshot.zst").touch()
    done = backup("restore", f"--snapshot-file={tmp_path / 'file'}")
    assert (done.code, "no valid manifest" in done.error_text) == (0, True)
    assert backup("run").code == 0


def add_segment(tmp_path: Path, number: int, data: bytes) -> None:
    (folder := next(tmp_path.glob("archive/v1-*")) / "changes").mkdir(exist_ok=True)
    (folder / f"{number:012}-2-3-1700000000000-00000000-{digest(data)}.zst").write_bytes(data)


def test_a_huge_segment_number_is_noticed_without_counting_up_to_it(backup, tmp_path):
    assert backup("run").code == 0
    archive = Archive(open_store(str(tmp_path / "archive")))
    catalog = archive.catalog()
    add_segment(tmp_path, 999_999_999_999, b"")
    assert archive.has_changed(catalog)


@pytest.mark.parametrize(("size_bytes", "is_read"), [(40 << 20, True), (4_000_000_000, False)])
def test_a_small_segment_cannot_claim_a_huge_change(backup, tmp_path, size_bytes, is_read):
    assert backup("run").code == 0
    data = zstandard.compress(struct.pack(">BqqI", 1, 3, 0, size_bytes) + bytes(40 << 20))
    add_segment(tmp_path, 1, data)
    archive = Archive(open_store(str(tmp_path / "archive")))
    changes = archive.changes(archive.catalog().segments[0], data)
    if is_read:
        assert [len(change.data) for change in changes] == [size_bytes]
    else:
        with pytest.raises(DamagedFileError, match="impossible size"):
            next(changes)


@pytest.mark.parametrize(
    "name",
    [
        "{revision:019}-{number:012}-{segment:012}-{time_ms:013}.snapshot.zst.age",
        "9223372036854775000-{number:012}-{segment:012}-{time_ms:013}-" + "0" * 32 + ".json",
    ],
    ids=["encrypted data without a manifest", "an impossible revision"],
)
def test_a_stray_empty_file_stops_no_restore(backup, tmp_path, name):
    assert backup("run").code == 0
    (manifest,) = tmp_path.glob("archive/*/snapshots/*.json")
    revision, number, segment, time_ms = map(int, manifest.name.split("-")[:4])
    manifest.with_name(
        name.format(revision=revision, number=number + 1, segment=segment, time_ms=time_ms)
    ).touch()
    restored = backup("restore", f"--revision={revision}", f"--data-dir={tmp_path / 'data'}")
    assert restored.code == 0, restored.error_text
    assert "is encrypted" not in backup("run").error_text


def test_a_stray_folder_of_another_cluster_stops_no_backup_and_no_restore(backup, tmp_path):
    stray = tmp_path / f"archive/v1-{8:016x}/snapshots"
    stray.mkdir(parents=True)
    (stray / "notes.txt").touch()
    assert backup("run").code == 0
    (manifest,) = tmp_path.glob("archive/*/snapshots/*.json")
    (stray / manifest.name).touch()
    for done in (backup("run"), backup("restore", f"--data-dir={tmp_path / 'data'}")):
        assert done.code == 0, done.error_text
    assert len(list(stray.iterdir())) == 2
