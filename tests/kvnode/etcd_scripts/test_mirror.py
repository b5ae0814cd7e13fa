"""The file that follows a state, compared with the state after each transaction."""

import random
from contextlib import closing

import pytest
from kvnode.base.steps import finish
from kvnode.etcd_files import bbolt_writer
from kvnode.etcd_files.opening import open_snapshot
from kvnode.etcd_files.schema import LEASE_RECORD
from kvnode.etcd_scripts.mirror import Mirror
from kvnode.etcd_scripts.ownership import check_database
from kvnode.mvcc.compaction import COMPACT_KEY, encode_compact_revision
from kvnode.mvcc.records import encode_record
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.layout import DataPaths
from kvnode.storage.errors import DataDirectoryForeignError, SnapshotError
from kvnode.storage.keyspace import is_seal_key, lease_key, revision_key
from kvnode.storage.seal import read_seal, seal_record
from kvnode.storage.snapshots import MAGIC
from kvtest.etcd_versions import Etcd
from kvtest.members.memory_engine import MemoryEngine

OWNER = Identity(cluster_id=2**64 - 1, member_id=2)


def write(engine, sizes, records=()):
    batch, main = engine.batch(), read_seal(engine).revision
    for size in sizes:
        main += 1
        batch.put(revision_key(main, 0), encode_record(b"%d" % main, main, main, 1, b"v" * size, 0))
    batch.put(*seal_record(main, main, 1, 1, main))
    for key, value in records:
        batch.put(key, value) if value else batch.delete(key)
    engine.write(batch)


def without_seals(records):
    return [record for record in records if not is_seal_key(record[0])]


def records_of(file):
    with open_snapshot(file) as snapshot:
        return without_seals(snapshot.records())


@pytest.fixture
def begun(tmp_path):
    engine, file = MemoryEngine(), tmp_path / "member/snap/db"
    file.parent.mkdir(parents=True)
    with closing(Mirror(file, OWNER)) as mirror:
        mirror.create()
        finish(mirror.update(engine))
        mirror.publish()
        yield engine, file, mirror


@pytest.mark.parametrize("seed", [1, 2, pytest.param(3, marks=pytest.mark.outside)])
@pytest.mark.outside
def test_the_file_equals_the_state_through_transactions_and_restarts(begun, monkeypatch, seed):
    monkeypatch.setattr(bbolt_writer, "_CHILDREN", 3)  # for deep trees
    chance, (engine, file, _) = random.Random(seed), begun
    for _ in range(6):
        with closing(Mirror(file, OWNER)) as mirror:
            assert mirror.resume()
            for number in range(8):
                first, value = chance.randint(1, 900), chance.choice([b"", LEASE_RECORD.pack(60, number)])
                leases = [lease_key(first + at) for at in range(chance.choice([0, 1, 600]))]
                sizes = chance.choices([0, 100, 2100, 9000], k=chance.choice([0, 1, 20]))
                write(engine, sizes, [(key, value) for key in leases])
                finish(mirror.update(engine, leases if number else None))
                assert records_of(file) == without_seals(engine.iterate())
    if seed == 3:
        assert Etcd().status(file)["revision"] == read_seal(engine).revision


def test_a_slow_copy_has_the_state_of_its_beginning(begun, tmp_path):
    engine, file, mirror = begun
    size_bytes = file.stat().st_size  # as tar does
    write(engine, [100] * 50)
    finish(mirror.update(engine))
    expected, start = records_of(file), file.read_bytes()[:8192]
    for _ in range(5):
        write(engine, [100, 500_000])
        finish(mirror.update(engine))
    (tmp_path / "copy").write_bytes(start + file.read_bytes()[8192:size_bytes])
    assert records_of(tmp_path / "copy") == expected


def test_a_transaction_writes_little_however_large_the_file_is(begun):
    engine, file, mirror = begun
    write(engine, [1000] * 999 + [900_000], [(lease_key(n), LEASE_RECORD.pack(9, 0)) for n in range(1, 9999)])
    finish(mirror.update(engine))
    before = len(file.read_bytes().rstrip(b"\0"))
    write(engine, [1], [(lease_key(5000), b"")])
    finish(mirror.update(engine, [lease_key(5000)], has_new_users=False))
    assert len(file.read_bytes().rstrip(b"\0")) - before <= 8 * 4096


@pytest.mark.parametrize("record", [seal_record(2, 2, 1, 1, 99), (COMPACT_KEY, encode_compact_revision(3))])
def test_another_history_or_a_compacted_gap_is_not_continued(begun, record):
    engine, _, mirror = begun
    write(engine, [1])
    finish(mirror.update(engine))
    write(engine, [1])
    assert mirror.is_earlier_state_of(engine)
    write(engine, [], [record])
    assert not mirror.is_earlier_state_of(engine)


def test_a_file_that_somebody_has_overwritten_stays_as_it_is(begun):
    engine, file, mirror = begun
    check_database(DataPaths.of(file.parents[2]), OWNER)
    with pytest.raises(DataDirectoryForeignError):
        check_database(DataPaths.of(file.parents[2]), Identity(cluster_id=1, member_id=2))
    file.write_bytes(content := MAGIC.ljust(file.stat().st_size, b"x"))
    with pytest.raises(SnapshotError, match="another program"):
        finish(mirror.update(engine))
    with pytest.raises(DataDirectoryForeignError):
        check_database(DataPaths.of(file.parents[2]), OWNER)
    assert file.read_bytes() == content
