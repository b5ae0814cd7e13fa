"""Reading many records at once returns the same as reading them one by one."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from kvnode.mvcc.records import encode_record
from kvnode.storage.errors import StorageClosedError, StorageCorruptError
from kvnode.storage.keyspace import revision_key, seal_key
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.values.files import LARGE_BYTES, VALUES
from kvnode.storage.values.references import joined
from kvnode.storage.wal.engine import WalEngine

KEYS = [revision_key(main, sub) for main in range(2, 102) for sub in range(3)]
MISSING = set(KEYS[5::40])
NO_LIMIT = 2**40


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[LevelDbEngine]:
    """A database with small values, large ones in a file, seals and gaps."""
    chance = random.Random(1)
    records = {seal_key(main): b"seal" for main in range(2, 102, 3)}
    for key in sorted(set(KEYS) - MISSING):
        value = chance.randbytes(chance.choice([0, 100, LARGE_BYTES, 7000]))
        records[key] = encode_record(key, 2, 2, 1, value, chance.choice([0, 7]))
    with (
        closing(WalEngine(tmp_path / "log", create=True)) as log,
        closing(LevelDbEngine(tmp_path / "state", create=True, log=log)) as opened,
    ):
        opened.load(sorted(records.items()))
        opened.sync()
        yield opened


def stored_records(engine: LevelDbEngine) -> dict[bytes, bytes]:
    with closing(engine.snapshot()) as snapshot:
        return dict(snapshot.stored_from(b""))


@pytest.mark.parametrize("seed", range(2))
def test_many_records_are_the_same_as_single_ones(engine: LevelDbEngine, seed: int) -> None:
    chance, stored = random.Random(seed), stored_records(engine)
    with closing(engine.snapshot()) as snapshot:
        for _ in range(50):
            keys = chance.sample(KEYS, chance.choice([0, 1, 5, 30, 100, len(KEYS)]))
            if chance.random() < 0.5:
                keys.sort()
            view, room_bytes = chance.choice([engine, snapshot]), chance.choice([0, 50_000, NO_LIMIT])
            expected = [engine.get(key) or b"" for key in keys]
            share = chance.choice([0, 0.5, 1])
            known = [stored.get(key, b"") if chance.random() < share else b"" for key in keys]
            assert view.sizes(keys, list(known)) == list(map(len, expected))
            while sum(map(len, expected[:-1])) > room_bytes:
                expected.pop()
            assert list(map(joined, view.get_many(keys, room_bytes, len(keys), known))) == expected


def test_a_record_that_is_deleted_stays_only_in_older_snapshots(engine: LevelDbEngine) -> None:
    key, record = next((key, record) for key in KEYS if len(record := engine.get(key) or b"") > 7000)
    with closing(engine.snapshot()) as older:
        batch = engine.batch()
        stub, size = engine.stub(key)
        batch.delete_record(key, 2, len(stub), size)
        engine.write(batch)
        with closing(engine.snapshot()) as newer:
            for view, expected in (engine, b""), (newer, b""), (older, record):
                assert view.sizes([key]) == [len(expected)]
                assert list(map(joined, view.get_many([key], NO_LIMIT, 1))) == [expected]


def test_a_closed_view_reads_no_known_reference(engine: LevelDbEngine) -> None:
    key = next(key for key in KEYS if len(engine.get(key) or b"") > 7000)
    reference = stored_records(engine)[key]
    for view in engine.snapshot(), engine:
        view.close()
        with pytest.raises(StorageClosedError):
            view.get_many([key], NO_LIMIT, 1, [reference])


def test_a_damaged_value_among_its_neighbours_is_reported(engine: LevelDbEngine) -> None:
    engine.get_many(KEYS, NO_LIMIT, len(KEYS))
    [file] = Path(engine.path, VALUES).iterdir()
    value = next(record for key in KEYS[100:] if len(record := engine.get(key) or b"") > 7000)[100:200]
    with file.open("r+b") as opened:
        opened.seek(opened.read().index(value))
        opened.write(bytes(100))
    with pytest.raises(StorageCorruptError, match="fails its checksum"):
        engine.get_many(KEYS, NO_LIMIT, len(KEYS))
