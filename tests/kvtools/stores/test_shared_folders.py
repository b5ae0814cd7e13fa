"""A folder that other users can read, or write to."""

import os
import subprocess
import sys
from contextlib import nullcontext
from tempfile import TemporaryDirectory

import pytest
from kvtools.stores import StoreError, StoreOptions, open_store

OURS, THEIRS = "v1-" + "a" * 16, "v1-" + "b" * 16


def names(store):
    return sorted(entry.name for entry in store.scan())


@pytest.mark.parametrize(("root_mode", "modes"), [(0o755, [0o700, 0o600]), (0o2775, [0o750, 0o640])])
def test_files_are_private_unless_the_folder_is_shared_with_its_group(tmp_path, root_mode, modes):
    tmp_path.chmod(root_mode)
    umask = os.umask(0o022)
    try:
        open_store(str(tmp_path / "new")).put("a/file", b"")
    finally:
        os.umask(umask)
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("new/a", "new/a/file")] == modes


def test_an_archive_that_is_a_link_works_as_any_other(tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "link").symlink_to("disk")
    store = open_store(str(tmp_path / "link"))
    store.put("a/file", b"")
    assert names(store) == ["a/file"]
    store.delete("a/file")
    assert names(store) == []


def test_a_linked_folder_is_written_and_read_but_never_pruned(tmp_path, caplog):
    for name in ("disk", "archive"):
        (tmp_path / name).mkdir()
    (tmp_path / "archive/snapshots").symlink_to(tmp_path / "disk")
    store = open_store(str(tmp_path / "archive"))
    store.put("snapshots/file", b"data")
    store.delete("snapshots/file")
    assert (names(store), store.read("snapshots/file")) == (["snapshots/file"], b"data")
    assert "no old files are deleted there" in caplog.text


def test_nothing_is_written_into_another_clusters_archive(tmp_path):
    (tmp_path / THEIRS).mkdir()
    (tmp_path / "archive" / OURS).mkdir(parents=True)
    (tmp_path / "archive" / OURS / "snapshots").symlink_to(tmp_path / THEIRS)
    with pytest.raises(StoreError, match="another cluster"):
        open_store(str(tmp_path / "archive")).put(f"{OURS}/snapshots/file", b"")


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give a link away")
def test_another_users_link_is_not_followed(tmp_path):
    open_store(str(tmp_path / "elsewhere")).put("file", b"")
    (link := tmp_path / "archive/snapshots").parent.mkdir()
    link.symlink_to(tmp_path / "elsewhere")
    os.lchown(link, 12345, 12345)
    store = open_store(str(link.parent))
    assert names(store) == []
    with pytest.raises(StoreError, match="doesn't belong to the owner"):
        store.put("snapshots/new", b"")


def test_a_listing_passes_over_loops_and_what_is_no_file(tmp_path):
    store = open_store(str(tmp_path / "archive"))
    store.put("a/file", b"")
    for name, target in {"a/up": "..", "a/here": ".", "a/top": "/", "a/self": "self", "a/gone": "x"}.items():
        (tmp_path / "archive" / name).symlink_to(target)
    os.mkfifo(tmp_path / "archive/a/pipe")
    assert names(store) == ["a/file"]


@pytest.mark.parametrize("options", [StoreOptions(endpoint="http://127.0.0.1:9"), StoreOptions(region="eu")])
def test_a_bucket_without_its_scheme_is_refused(options):
    with pytest.raises(StoreError, match="begins with s3://"):
        open_store("bucket/x", options)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_what_root_writes_belongs_to_the_owner_of_the_archive(tmp_path):
    os.chown(tmp_path, 1234, 5678)
    open_store(str(tmp_path)).put("a/b/file", b"")
    assert {(path.stat().st_uid, path.stat().st_gid) for path in tmp_path.rglob("*")} == {(1234, 5678)}
    open_store(str(tmp_path / "own")).put("a/file", b"")
    assert (tmp_path / "own/a/file").stat().st_uid == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize(("mode", "is_refused"), [(0o770, True), (0o2770, False)])
def test_another_user_writes_only_into_a_shared_folder(mode, is_refused):
    with TemporaryDirectory() as folder:  # Only root may enter pytest's folders.
        os.chown(folder, 1234, os.getegid())
        os.chmod(folder, mode)
        store = open_store(folder)
        os.seteuid(4321)
        try:
            with pytest.raises(StoreError, match="belongs to another user") if is_refused else nullcontext():
                store.put("file", b"")
        finally:
            os.seteuid(0)
        assert os.listdir(folder) == ([] if is_refused else ["file"])


@pytest.mark.costly
@pytest.mark.parametrize(("root_mode", "modes"), [(0o755, [0o700, 0o600]), (0o2770, [0o750, 0o640])])
def test_a_pod_shares_its_snapshot_only_in_a_shared_folder(single, tmp_path, root_mode, modes):
    tmp_path.chmod(root_mode)
    options = f"--endpoint={single.endpoints[0]}", f"--target=file://{tmp_path}/shop/daily.db"
    subprocess.run([sys.executable, "-m", "kvoperator", "agent", "snapshot", *options], check=True)
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("shop", "shop/daily.db")] == modes
