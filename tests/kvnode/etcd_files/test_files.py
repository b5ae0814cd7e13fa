"""etcd's files without a server: their pages, damage, conversion, and the operator's restore."""

import gzip
import hashlib
import random
import struct
import tracemalloc
from collections.abc import Callable
from functools import reduce
from pathlib import Path

import pytest
from kvnode.etcd_files.opening import open_snapshot
from kvnode.etcd_files.pages import BRANCH, HEADER, LEAF, Meta, newest_meta
from kvnode.etcd_files.schema import BUCKETS, FINISHED, SCHEDULED, encode_lease, revision_bytes
from kvnode.mvcc.compaction import COMPACT_KEY, COMPACTED_KEY
from kvnode.mvcc.records import encode_record
from kvnode.storage.errors import SnapshotError
from kvoperator.agent.errors import AgentError
from kvoperator.agent.places import place_of
from kvoperator.agent.restore import RestoreArguments, restore_snapshot
from kvtest.commands import Finished, call_kvctl
from kvtest.etcd_versions import Etcd
from kvtest.fuzz.etcd_files import PAGE_BYTES, database_of
from kvtools.offline import SnapshotFileError, hash_of, snapshot_file_status
from kvtools.stores import StoreOptions

Pair = tuple[bytes, bytes]

FNV_START = 0xCBF29CE484222325


def puts(count: int, value_bytes: int = 900) -> list[Pair]:
    return [
        (revision_bytes(main), encode_record(b"%d" % main, main, main, 1, b"v" * value_bytes, 0))
        for main in range(2, 2 + count)
    ]


def database(**buckets: list[Pair]) -> bytes:
    empty = {name.decode(): [] for name in BUCKETS}
    return database_of(
        (name.encode(), pairs) for name, pairs in ({"key": []} | empty | {"key": puts(20)} | buckets).items()
    )


def with_hash(data: bytes) -> bytes:
    return data + hashlib.sha256(data).digest()


def patched(data: bytes, at: int, layout: str, *numbers: int) -> bytes:
    changed = bytearray(data)
    struct.pack_into("<" + layout, changed, at, *numbers)
    return bytes(changed)


def pages_of_kind(data: bytes, kind: int) -> list[int]:
    """Return where they begin."""
    starts = range(2 * PAGE_BYTES, len(data), PAGE_BYTES)
    return [at for at in starts if HEADER.unpack_from(data, at)[:2] == (at // PAGE_BYTES, kind)]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "file"


def restore(file: Path, *flags: str) -> Finished:
    return call_kvctl([], "snapshot", "restore", str(file), f"--data-dir={file}.data", *flags)


# Pages.


@pytest.mark.parametrize("leaves", [1, 2, 118, 119, 120, 237, 238])
@pytest.mark.outside
def test_no_branch_has_a_single_child(leaves: int, file: Path) -> None:
    pairs = puts(leaves, 3900)
    file.write_bytes(with_hash(data := database(key=pairs)))
    assert all(HEADER.unpack_from(data, at)[2] >= 2 for at in pages_of_kind(data, BRANCH))
    with open_snapshot(file) as snapshot:
        assert [value for _, value in snapshot.records()][:-1] == [value for _, value in pairs]
    assert Etcd().status(file)["totalKey"] == leaves


@pytest.mark.parametrize("value_bytes", [1400, 2100, 4100, 9000])
def test_little_of_a_file_is_unused(value_bytes: int) -> None:
    assert len(database(key=puts(300, value_bytes))) < 1.15 * 300 * (value_bytes + 50) + 14 * PAGE_BYTES


@pytest.mark.parametrize("page_bytes", [512, 16384, 65536])
def test_other_page_sizes_and_inline_buckets_are_read(page_bytes: int, file: Path) -> None:
    def leaf(page: int, flags: int, *pairs: Pair) -> bytes:
        table, data = b"", b""
        for number, (key, value) in enumerate(pairs):
            table += struct.pack("<4I", flags, 16 * (len(pairs) - number) + len(data), len(key), len(value))
            data += key + value
        return HEADER.pack(page, LEAF, len(pairs), 0) + table + data

    root = leaf(2, 1, (b"key", bytes(16) + leaf(0, 0, *puts(3, 5))), (b"meta", bytes(16) + leaf(0, 0)))
    # The first meta page is torn, so only the second one tells the size.
    file.write_bytes(bytes(page_bytes) + Meta(7, page_bytes, 2, 3).encode(1) + root.ljust(page_bytes, b"\0"))
    assert snapshot_file_status(file).revision == 4


@pytest.mark.parametrize("transactions", [(8, 7), (8, 9)])
def test_the_newer_meta_page_counts(transactions: tuple[int, int]) -> None:
    start = b"".join(Meta(number, 4096, 2, 3).encode(page) for page, number in enumerate(transactions))
    assert newest_meta(start) == Meta(max(transactions), 4096, 2, 3)


@pytest.mark.costly
def test_memory_does_not_grow_with_the_file(file: Path) -> None:
    file.write_bytes(with_hash(database(key=puts(1500, 20_000))))
    own = file.with_name("own")
    assert call_kvctl([], "snapshot", "status", str(file)).code == 0  # imports the modules
    tracemalloc.start()
    try:
        assert call_kvctl([], "snapshot", "convert", str(file), str(own)).code == 0
        assert call_kvctl([], "snapshot", "convert", str(own), str(file)).code == 0
        assert restore(file).code == 0
        assert tracemalloc.get_traced_memory()[1] < 15_000_000
    finally:
        tracemalloc.stop()


# Damage.

WHOLE = database()
LEAF_AT, BRANCH_AT = pages_of_kind(WHOLE, LEAF)[1], pages_of_kind(WHOLE, BRANCH)[0]
SOME = encode_record(b"key", 2, 2, 1, b"value", 0)

DAMAGE = {
    "cut in a meta page": (WHOLE[:60], "ends too early"),
    "cut between pages": (WHOLE[:-PAGE_BYTES], "ends too early, after"),
    "cut in the hash": (with_hash(WHOLE)[:-5], "27 bytes follow the database"),
    "a newline after the hash": (with_hash(WHOLE) + b"\n", "33 bytes follow the database"),
    "a changed value": (
        patched(with_hash(WHOLE), LEAF_AT + 500, "B", 0),
        "SHA-256 at the end does not match",
    ),
    "both meta pages": (patched(patched(WHOLE, 40, "B", 9), PAGE_BYTES + 40, "B", 9), "meta pages"),
    "a page of zeros": (patched(WHOLE, LEAF_AT, "4096x"), "page 3 has a wrong header"),
    "a misplaced page": (patched(WHOLE, LEAF_AT, "Q", 4), "page 3 has a wrong header"),
    "a leaf without elements": (patched(WHOLE, LEAF_AT + 10, "H", 0), "page 3 is an empty leaf"),
    "a leaf that has lost an element": (patched(WHOLE, LEAF_AT + 10, "H", 2), "page 3 has a wrong element"),
    "too many elements": (patched(WHOLE, LEAF_AT + 10, "H", 60000), "page 3 has a wrong length"),
    "an endless page": (patched(WHOLE, LEAF_AT + 12, "I", 2**32 - 1), "page 3 has a wrong length"),
    "an endless value": (patched(WHOLE, LEAF_AT + 28, "I", 2**32 - 1), "page 3 has a wrong"),
    "a loop": (patched(WHOLE, BRANCH_AT + 24, "Q", BRANCH_AT // PAGE_BYTES), "is used twice"),
    "a page with two parents": (patched(WHOLE, BRANCH_AT + 24, "Q", 3), "page 3 is used twice"),
    "a child outside": (patched(WHOLE, BRANCH_AT + 24, "Q", 2**60), "outside of the database"),
    "a branch that has lost a child": (patched(WHOLE, BRANCH_AT + 10, "H", 2), "has a wrong element"),
    "keys out of order": (database(key=puts(20)[::-1]), "out of order"),
    "another program's database": (database_of([(b"containers", [])]), "not one of etcd"),
    "a bucket's name": (WHOLE.replace(b"lease", b"leash"), "the bucket lease"),
    "a branch that leads to the buckets": (
        patched(WHOLE, BRANCH_AT + 40, "Q", len(WHOLE) // PAGE_BYTES - 1),
        "has a wrong element",
    ),
    "a hash of zeros": (WHOLE + bytes(32), "SHA-256 at the end does not match"),
    "no revision": (database(key=[(b"key", SOME)]), "the revision 6b6579"),
    "another revision's record": (database(key=[(revision_bytes(3), SOME)]), "a record of revision 3"),
    "half a record": (database(key=[(revision_bytes(2), SOME[:-1])]), "a record of revision 2"),
    "another lease's record": (database(lease=[(bytes(7) + b"\1", encode_lease(2, 5, 0))]), "lease 00"),
    "half a user": (database(authUsers=[(b"root", b"\n\4ro")]), "user b'root'"),
    "half a mark": (database(meta=[(FINISHED, bytes(8))]), "the revision 00"),
    "packed": (gzip.compress(WHOLE), "packed with gzip"),
    "text": (b"Error: context deadline exceeded\n", "not a kvcluster snapshot, nor one of etcd"),
}


@pytest.mark.parametrize("kind", DAMAGE)
def test_a_damaged_file_is_refused_and_leaves_nothing(kind: str, file: Path) -> None:
    data, problem = DAMAGE[kind]
    file.write_bytes(data)
    convert = call_kvctl([], "snapshot", "convert", str(file), f"{file}.new")
    for done in (restore(file), convert, call_kvctl([], "snapshot", "status", str(file))):
        assert done.code == 1
        assert done.error_text.startswith(f"Error: {file}: ")
        assert problem in done.error_text
    assert list(file.parent.iterdir()) == [file]


def test_every_changed_byte_of_a_snapshot_is_found(file: Path) -> None:
    whole, chance = with_hash(WHOLE), random.Random(1)
    for at in chance.sample(range(len(whole)), 100):
        file.write_bytes(patched(whole, at, "B", whole[at] ^ 1 << chance.randrange(8)))
        with pytest.raises(SnapshotFileError):
            snapshot_file_status(file)


def test_a_wrong_hash_can_be_ignored(file: Path) -> None:
    file.write_bytes(WHOLE + bytes(32))
    done = restore(file, "--skip-hash-check")
    assert (done.code, done.error_text[:24]) == (0, "Warning: the SHA-256 of ")


def test_a_database_that_was_repaired_and_served_is_read(file: Path) -> None:
    """`bbolt surgery clear-page` empties a leaf."""
    file.write_bytes(with_hash(patched(WHOLE, LEAF_AT + 10, "H", 0)))
    assert restore(file).text.startswith("Restored revision 21 ")


def test_the_list_of_free_pages_is_not_needed(file: Path) -> None:
    """Power failures often damage it, and then etcd doesn't start."""
    data = WHOLE
    for at in (16, PAGE_BYTES + 16):
        data = patched(data, at + 32, "Q", 0)
        checksum = reduce(lambda crc, byte: (crc ^ byte) * 0x100000001B3 % 2**64, data[at:][:56], FNV_START)
        data = patched(data, at + 56, "Q", checksum)
    file.write_bytes(data)
    assert restore(file).text.startswith("Restored revision 21 ")


def test_a_bare_database_that_changes_is_refused(file: Path) -> None:
    file.write_bytes(WHOLE)
    with open_snapshot(file) as snapshot:
        file.write_bytes(patched(WHOLE, LEAF_AT + 500, "B", 0))
        with pytest.raises(SnapshotError, match="changed while it was read"):
            list(snapshot.records())


def test_a_file_of_a_later_version_is_read_with_a_warning(file: Path) -> None:
    file.write_bytes(with_hash(database(meta=[(b"storageVersion", b"3.9.0")], news=[(b"a", b"b")])))
    done = call_kvctl([], "snapshot", "status", str(file))
    assert (done.code, "is of etcd 3.9" in done.error_text) == (0, True)


@pytest.mark.parametrize("meta", [[], [(b"consistent_index", bytes(8))]])
def test_our_bucket_is_outdated_once_etcd_has_used_the_file(meta: list[Pair], file: Path) -> None:
    file.write_bytes(with_hash(database(meta=meta, kvcluster=[(b"mfollow", b""), (b"mhistory", b"")])))
    with open_snapshot(file) as snapshot:
        assert [key for key, _ in snapshot.records() if key < b"r"] == ([] if meta else [b"mhistory"])


# Conversion.


def test_an_unfinished_compaction_stays_unfinished_both_ways(file: Path) -> None:
    marks = [(FINISHED, revision_bytes(3)), (SCHEDULED, revision_bytes(9))]
    file.write_bytes(with_hash(database(meta=marks, lease=[(b"\xff" * 8, encode_lease(-1, 60, 7))])))
    own, again = file.with_name("own"), file.with_name("again")
    assert "kvcluster's format" in call_kvctl([], "snapshot", "convert", str(file), str(own)).text
    assert "etcd's format" in call_kvctl([], "snapshot", "convert", str(own), str(again)).text
    with open_snapshot(file) as first, open_snapshot(own) as second, open_snapshot(again) as third:
        records = dict(first.records())
        assert records == dict(second.records()) == dict(third.records())
    assert (records[COMPACTED_KEY][-1], records[COMPACT_KEY][-1]) == (3, 9)
    assert records[b"l" + b"\xff" * 8] == struct.pack(">qq", 60, 7)
    assert hash_of(file) == hash_of(own)
    assert {path.stat().st_mode & 0o777 for path in (own, again)} == {0o600}


@pytest.mark.parametrize("target", [lambda file: file, lambda file: file.parent / "missing/new"])
def test_a_target_that_cannot_be_written_is_named(target: Callable[[Path], Path], file: Path) -> None:
    file.write_bytes(with_hash(WHOLE))
    done = call_kvctl([], "snapshot", "convert", str(file), str(target(file)))
    assert (done.code, done.error_text.startswith(f"Error: {target(file)}: ")) == (1, True)
    assert file.read_bytes() == with_hash(WHOLE)


# The operator's bootstrap.restore.


def by_agent(file: Path, sha256: str | None = None) -> dict[str, object]:
    arguments = RestoreArguments(
        data_dir=file.parent / "volume/data",
        name="m",
        initial_cluster="m=http://m:2380",
        initial_cluster_token="token",
        initial_advertise_peer_urls="http://m:2380",
        sha256=sha256,
        bump_revision=100,
    )
    return restore_snapshot(place_of(file.as_uri(), StoreOptions()), arguments)


def test_the_agent_restores_a_snapshot_of_etcd_and_leaves_no_copy(file: Path) -> None:
    file.write_bytes(data := with_hash(database(key=puts(3000))))
    with pytest.raises(AgentError, match="was expected"):
        by_agent(file, "0" * 64)
    result = by_agent(file, sha256 := hashlib.sha256(data).hexdigest())
    assert (result["revision"], result["sha256"]) == (3101, sha256)
    assert [path.name for path in (file.parent / "volume").iterdir()] == ["data"]


def test_the_agent_warns_of_a_bare_database(file: Path, caplog: pytest.LogCaptureFixture) -> None:
    file.write_bytes(WHOLE)
    by_agent(file)
    assert "can lack writes" in caplog.text
