"""Folders and buckets keep the same promises, also under the rules of particular stores."""

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from kvtest.buckets import BUCKET, MockBucket, mock_bucket, use_dummy_credentials
from kvtest.certificates import homemade_server
from kvtest.ports import free_port
from kvtools.stores import DeniedError, MissingError, Store, StoreError, StoreOptions, open_store
from kvtools.stores.clouds import connect

LARGE = random.Random(1).randbytes(1_000_003) * 26


@pytest.fixture(autouse=True)
def mock(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockBucket]:
    use_dummy_credentials(monkeypatch)
    with mock_bucket() as server:
        yield server


@pytest.fixture(params=["file", "s3", "gs", "az"])
def store(request: pytest.FixtureRequest, mock: MockBucket, tmp_path: Path) -> Store:
    root = tmp_path if request.param == "file" else BUCKET
    return open_store(f"{request.param}://{root}/team #1?/100%", StoreOptions(endpoint=mock.url))


def s3(mock: MockBucket, path: str = BUCKET, retries: int = 1) -> Store:
    return open_store(f"s3://{path}", StoreOptions(endpoint=f"{mock.url}/", retries=retries))


def uneven(data: bytes) -> Iterator[bytes]:
    return (data[start : start + 700_001] for start in range(0, len(data), 700_001))


def test_files_are_written_read_listed_and_deleted(store: Store) -> None:
    assert store.list() == []
    files = {"a/empty": b"", "a/large": LARGE, "ab": b"small"}
    for name, content in files.items():
        assert store.put(name, uneven(content)) == len(content)
    assert all(store.read(name) == content for name, content in files.items())
    assert [(one.name, one.size) for one in store.list("a")] == [("a/empty", 0), ("a/large", len(LARGE))]
    assert store.exists("ab")
    store.delete("ab")
    store.delete("ab")
    assert not store.exists("ab")
    with pytest.raises(MissingError, match="100%/ab does not exist"):
        store.read("ab")


@pytest.mark.parametrize("size", [10, 10_000_000])
def test_a_failing_source_leaves_the_former_file(store: Store, mock: MockBucket, size: int) -> None:
    def failing() -> Iterator[bytes]:
        yield LARGE[:size]
        raise OSError("the source failed")

    store.put("file", b"former")
    with pytest.raises(OSError, match="the source failed"):
        store.put("file", failing())
    assert [store.read(one.name) for one in store.list()] == [b"former"]
    assert not mock.uploads or store.url().startswith("az")  # Azure deletes unused blocks by itself


def test_r2_gets_parts_of_one_size_without_checksums(mock: MockBucket) -> None:
    mock.is_r2 = True
    s3(mock).put("file", uneven(LARGE))
    s3(mock).put("copy", s3(mock).get("file"))
    assert mock.files["copy"] == LARGE


@pytest.mark.parametrize("size", [10, 10_000_000, 52_000_000])
@pytest.mark.costly
def test_object_lock_gets_checksums(mock: MockBucket, size: int) -> None:
    mock.is_locked, mock.region = True, "eu-west-1"
    content = (LARGE * 2)[:size]
    assert s3(mock).put("file", uneven(content)) == size
    assert mock.files["file"] == content
    with pytest.raises(DeniedError, match="file can't be deleted: AccessDenied: The object is locked"):
        s3(mock).delete("file")


def test_a_store_with_a_homemade_ca_tells_its_region(tmp_path: Path) -> None:
    context, ca_file = homemade_server(tmp_path)
    with mock_bucket(context) as mock:
        mock.region, mock.files["file"] = "eu-west-1", b"content"
        store = open_store(f"s3://{BUCKET}", StoreOptions(endpoint=mock.url, ca_file=ca_file, retries=1))
        assert store.read("file") == b"content"


def test_a_bucket_in_another_region_is_found(mock: MockBucket) -> None:
    mock.region, mock.files["file"] = "eu-west-1", b"content"
    assert s3(mock).read("file") == b"content"


def test_a_download_continues_where_it_broke(mock: MockBucket) -> None:
    mock.files["file"], mock.cut_after = LARGE, 4_000_000
    assert s3(mock).read("file") == LARGE
    assert mock.sent_bytes < 2 * len(LARGE)


@pytest.mark.parametrize("folder", ["a//b", "a\tb", "a b+ü;[c]&*%41"])
def test_s3_keys_are_kept_as_they_are(mock: MockBucket, folder: str) -> None:
    s3(mock, f"{BUCKET}/{folder}").put("file", b"content")
    assert mock.files == {f"{folder}/file": b"content"}


def test_errors_name_the_cause(mock: MockBucket, tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="s3://other/file can't be read: NoSuchBucket"):
        s3(mock, "other").read("file")
    with pytest.raises(StoreError, match="Connection refused"):
        open_store("s3://b", StoreOptions(endpoint=f"http://127.0.0.1:{free_port()}", retries=0)).list()
    with pytest.raises(StoreError, match="must be a URL"):
        open_store("s3://b", StoreOptions(endpoint="127.0.0.1:9000"))
    with pytest.raises(StoreError, match="is neither"):
        open_store("ftp://b")
    with pytest.raises(StoreError, match="is not a name inside"):
        open_store(str(tmp_path)).put("../file", b"")


@pytest.mark.parametrize(
    ("bucket", "options", "url"),
    [
        ("b", StoreOptions(region="eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com"),
        ("b", StoreOptions(region="eusc-de-east-1"), "https://b.s3.eusc-de-east-1.amazonaws.eu"),
        ("b.c", StoreOptions(), "https://s3.us-east-1.amazonaws.com/b.c"),
        ("b", StoreOptions(endpoint="http://s3.test:9000"), "http://s3.test:9000/b"),
        ("b", StoreOptions(endpoint="https://s3.test", addressing_style="virtual"), "https://b.s3.test"),
        ("b", StoreOptions(endpoint="http://127.0.0.1", addressing_style="virtual"), "http://127.0.0.1/b"),
    ],
)
def test_addressing_styles(bucket: str, options: StoreOptions, url: str) -> None:
    assert connect("s3", bucket, options, root="", has_checksums=False).config["endpoint"] == url


def test_a_folder_hides_unfinished_files_and_deletes_abandoned_ones(tmp_path: Path) -> None:
    for name in ("old.0123abcd.part", "new.0123abcd.part"):
        (tmp_path / name).touch()
    os.utime(tmp_path / "old.0123abcd.part", (0, 0))
    store = open_store(str(tmp_path))
    store.put("file", b"")
    assert [one.name for one in store.list()] == ["file"]
    assert sorted(os.listdir(tmp_path)) == ["file", "new.0123abcd.part"]


def test_credentials_may_end_with_a_line_break_but_must_be_text(
    mock: MockBucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id\n")
    s3(mock).put("file", b"")
    assert "Credential=id/" in mock.authorization
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "\x01\xa2")
    with pytest.raises(StoreError, match="AWS_ACCESS_KEY_ID is not plain text"):
        s3(mock)
