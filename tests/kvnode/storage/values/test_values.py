"""Large values stay in the log's files, and the state is the same as with all values in memory."""

import itertools
import os
import shutil
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import hypothesis.strategies as st
import pytest
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from kvnode.apply.applier import Applier, BrokenCommandError
from kvnode.apply.faults import apply_again
from kvnode.base.steps import Steps, finish
from kvnode.mvcc.records import encode_record
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb import kv_pb2 as kv
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read.range_read import RangeRead
from kvnode.storage.engine import Snapshot
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import REVISION_PREFIX, revision_key
from kvnode.storage.leveldb import garbage
from kvnode.storage.leveldb.engine import STATE_OPTIONS, LevelDbEngine
from kvnode.storage.values import files as values
from kvnode.storage.values import mapped_files, page_cache
from kvnode.storage.values.files import LARGE_BYTES, VALUES
from kvnode.storage.wal.engine import WalEngine
from kvtest.effort import effort
from kvtest.members.disk_state import Member, revisions
from kvtest.members.reading import encode_range
from kvtest.members.state_machine import StateMachine

EVERYTHING = rpc.RangeRequest(key=b"\0", range_end=b"\0")
KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"e" * 300])
SIZES = st.sampled_from([0, 10, LARGE_BYTES - 1, LARGE_BYTES, 7000, 30_000])


def used_bytes(directory: Path) -> int:
    """Return the space of a state's large values on disk."""
    return sum(file.stat().st_blocks * 512 for file in (directory / VALUES).iterdir())


class Model(RuleBasedStateMachine):
    """The same commands for a member on disk and for a state machine in memory."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp(prefix="kvcluster-"))
        self.member = Member(self.directory)
        self.memory = StateMachine()
        self.numbers = itertools.count()
        self.freeing: Steps[None] | None = None
        #: Open snapshots of both.
        self.views: list[tuple[Snapshot, Snapshot]] = []

    def teardown(self) -> None:
        self.freeing = None
        for view in itertools.chain(*self.views):
            view.close()
        self.member.close()
        shutil.rmtree(self.directory)

    def feed(self, *requests: object) -> None:
        entry = self.memory.entry(*requests)
        self.memory.feed(entry)
        self.member.feed(entry)

    def put(self, key: bytes, size: int, *, is_unique: bool = True) -> rpc.PutRequest:
        start = b"%d " % next(self.numbers) if is_unique else b""
        return rpc.PutRequest(key=key, value=start.ljust(size, b"x")[:size])

    @rule(key=KEYS, size=SIZES, is_unique=st.booleans())
    def put_one(self, key: bytes, size: int, is_unique: bool) -> None:
        self.feed(self.put(key, size, is_unique=is_unique))

    @rule(puts=st.lists(st.tuples(KEYS, SIZES), min_size=1, max_size=9))
    def put_several_in_one_entry(self, puts: list[tuple[bytes, int]]) -> None:
        self.feed(*(self.put(*each) for each in puts))

    @rule(first=SIZES, second=SIZES, is_there=st.booleans())
    def put_in_a_transaction(self, first: int, second: int, is_there: bool) -> None:
        compare = rpc.Compare(key=b"a", target=rpc.Compare.VERSION, version=0, result=rpc.Compare.EQUAL)
        branches = [
            [{"request_put": self.put(key, size)} for key in (b"a", b"b")] for size in (first, second)
        ]
        self.feed(rpc.TxnRequest(compare=[compare] * is_there, success=branches[0], failure=branches[1]))

    @rule(key=KEYS)
    def delete(self, key: bytes) -> None:
        self.feed(rpc.DeleteRangeRequest(key=key))

    @rule()
    def compact(self) -> None:
        store = self.memory.applier.store
        if store.current_revision > store.compact_revision:
            self.feed(rpc.CompactionRequest(revision=store.current_revision))
            self.finish_compaction()

    def finish_compaction(self) -> None:
        for store in (self.memory.applier.store, self.member.applier.store):
            while store.compact_step(10):
                pass

    @rule(kept=st.integers(1, 4))
    def compact_the_log(self, kept: int) -> None:
        """Keep some entries. The log moves them when it deletes their segment."""
        self.memory.log = self.memory.log[-kept:]
        if self.memory.log:
            self.member.compact_log(self.memory.log[0].index - 1)

    @rule(steps=st.integers(1, 4))
    def free_some_space(self, steps: int) -> None:
        self.freeing = self.freeing or self.member.free_space()
        for _ in range(steps):
            if next(self.freeing, self) is self:
                self.freeing = None
                break

    @rule(key=KEYS)
    def free_all_space(self, key: bytes) -> None:
        """Keep only one entry, in the last segment, so that the log deletes all earlier segments."""
        self.feed(*(self.put(key, size) for size in (30_000, 30_000, 10)))
        self.feed(self.put(key, 10))
        self.compact()
        self.compact_the_log(1)
        self.freeing = None
        finish(self.member.free_space())

    @rule(is_prefetched=st.booleans())
    def list_from_the_disk(self, is_prefetched: bool) -> None:
        """Even if the kernel drops the prefetched values again, a list ends."""
        store = Store(self.member.state)
        self.member.drop_cache()
        reading = RangeRead(StoreView(store), EVERYTHING)
        for prefetch in reading.steps():
            if prefetch and is_prefetched:
                prefetch()
        assert b"".join(reading.parts()) == encode_range(self.memory.applier.store, EVERYTHING)

    @rule()
    def list_from_mapped_files(self) -> None:
        store = Store(self.member.state)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(mapped_files, "SINGLE_READS", 1)
            for _ in range(3):  # opens a file, maps it, and uses the mapping
                assert encode_range(store, EVERYTHING) == encode_range(self.memory.applier.store, EVERYTHING)

    @rule()
    def begin_to_read(self) -> None:
        self.views.append((self.memory.engine.snapshot(), self.member.state.snapshot()))

    @precondition(lambda self: self.views)
    @rule()
    def finish_reading(self) -> None:
        expected, found = self.views.pop()
        assert revisions(found) == revisions(expected)
        expected.close()
        found.close()

    def stop_work(self) -> None:
        self.freeing = None
        while self.views:
            self.finish_reading()

    @rule()
    def install_a_snapshot(self) -> None:
        self.stop_work()
        self.member.load(list(self.memory.engine.iterate()))

    @precondition(lambda self: self.memory.log)
    @rule(lost_links=st.integers(0, 7), loses_records=st.booleans(), is_copied=st.booleans())
    def restart(self, lost_links: int, loses_records: bool, is_copied: bool) -> None:
        self.stop_work()
        self.member.restart(
            self.memory.log, lost_links=lost_links, loses_records=loses_records, is_copied=is_copied
        )
        self.finish_compaction()

    @invariant()
    def all_revisions_are_the_same(self) -> None:
        expected = revisions(self.memory.engine)
        assert revisions(self.member.state) == expected
        assert [(key, self.member.state.get(key)) for key, _ in expected] == expected
        assert self.member.applier.store.retained_bytes == self.memory.applier.store.retained_bytes


TestModel = Model.TestCase
TestModel.settings = settings(max_examples=effort(30), stateful_step_count=40, deadline=None)


def test_a_new_link_survives_although_the_log_moves_its_entry_and_deletes_the_segment():
    model = Model()
    try:
        for _ in range(2):
            model.free_all_space(b"a")
        for size in 0, 0, LARGE_BYTES, 7000:
            model.put_one(b"a", size, is_unique=False)
        assert not os.path.exists(model.member.log.segment_path(2))
        model.restart(lost_links=7, loses_records=False, is_copied=False)
        model.all_revisions_are_the_same()
    finally:
        model.teardown()


def test_large_values_of_puts_and_snapshots_stay_out_of_leveldb(tmp_path: Path) -> None:
    member, machine = Member(tmp_path), StateMachine()
    member.feed(machine.entry(rpc.LeaseGrantRequest(ID=48, TTL=60)))
    for number in range(100):
        put = rpc.PutRequest(key=b"%d" % number, value=b"%d" % number * 10_000, lease=48 * (number % 2))
        member.feed(machine.entry(put))
        if number == 50:
            member.load(list(member.state.iterate()))
    member.sync()
    database = sum(file.stat().st_size for file in (tmp_path / "state").iterdir() if file.is_file())
    assert database < 100_000
    member.close()


def test_a_damaged_value_is_reported_and_never_returned(tmp_path: Path) -> None:
    member, machine = Member(tmp_path), StateMachine()
    member.feed(machine.entry(rpc.PutRequest(key=b"a", value=b"value" * 2000)))
    (link,) = (tmp_path / "state" / VALUES).iterdir()
    data = link.read_bytes()
    with link.open("r+b") as file:
        file.seek(data.index(b"value" * 2000) + 5000)
        file.write(b"?")
    damages: list[StorageCorruptError] = []
    member.state.set_damage_handler(damages.append)
    with pytest.raises(StorageCorruptError, match="checksum"):
        list(member.state.iterate(REVISION_PREFIX))
    assert len(damages) == 1
    member.close()


def test_the_space_of_compacted_values_is_freed(tmp_path: Path) -> None:
    member, machine = Member(tmp_path), StateMachine()
    for number in range(60):
        entry = machine.entry(rpc.PutRequest(key=b"%d" % (number % 3), value=b"%d" % number * 10_000))
        machine.feed(entry)
        member.feed(entry)
    entry = machine.entry(rpc.CompactionRequest(revision=machine.applier.store.current_revision))
    member.feed(entry)
    before = member.state.snapshot()
    while member.applier.store.compact_step(1000):
        pass
    after = member.state.snapshot()
    member.compact_log(entry.index)
    full_bytes = used_bytes(tmp_path / "state")
    finish(member.free_space())
    assert used_bytes(tmp_path / "state") == full_bytes, "somebody may still read the deleted records"
    before.close()
    finish(member.free_space())
    assert used_bytes(tmp_path / "state") <= full_bytes / 5
    assert len(revisions(after)) == 3
    after.close()
    member.close()


def test_values_leave_the_log_files_where_holes_free_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The files were written by a version that didn't know about btrfs and ZFS."""
    member, machine, entries = Member(tmp_path), StateMachine(), []

    def feed(request: rpc.PutRequest | rpc.CompactionRequest) -> None:
        entries.append(machine.entry(request))
        machine.feed(entries[-1])
        member.feed(entries[-1])

    for number in range(120):
        feed(rpc.PutRequest(key=b"%d" % (0 if number % 4 else number), value=b"%03d" % number * 3000))
    monkeypatch.setattr(values, "keeps_punched_space", lambda _: True)
    member.restart(entries)
    links = member.links()
    for number in range(20):
        feed(rpc.PutRequest(key=b"new", value=b"%03d" % number * 3000))
    assert member.links() == links
    feed(rpc.CompactionRequest(revision=machine.applier.store.current_revision))
    while member.applier.store.compact_step(1000):
        pass
    kept = revisions(member.state)
    member.compact_log(entries[-1].index)
    while finish(member.state.free_space(values_only=True)):
        pass
    assert not member.links()
    opened = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    assert not [path for path in opened if path.startswith(str(tmp_path / "state" / VALUES))]
    assert revisions(member.state) == kept
    member.close()


def test_a_file_of_values_is_not_replaced_by_the_segment_of_another_log(tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / name).mkdir()
        with closing(Member(tmp_path / name)) as member:
            member.feed(StateMachine().entry(rpc.PutRequest(key=b"k", value=name.encode() * 10_000)))
    log = WalEngine(tmp_path / "b" / "log", create=False)
    with closing(log), pytest.raises(StorageCorruptError, match="another member's"):
        LevelDbEngine(tmp_path / "a" / "state", create=False, log=log)
    with closing(LevelDbEngine(tmp_path / "a" / "state", create=False)) as state:
        assert b"a" * 10_000 in revisions(state)[0][1]


@pytest.mark.parametrize("size", [300, LARGE_BYTES - 1, 20_000])
@pytest.mark.costly
def test_the_disk_stops_growing_if_the_history_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """Without a log, large values are in LevelDB too."""
    round_bytes = 1 << 20
    monkeypatch.setattr(garbage, "PART_BYTES", round_bytes)
    options = replace(STATE_OPTIONS, write_buffer_bytes=round_bytes // 4)
    with closing(LevelDbEngine(tmp_path / "state", options, create=True)) as engine:
        applier, machine = Applier(engine, is_local=lambda _: False), StateMachine()
        for _ in range(6):
            for key in range(10):
                put = rpc.PutRequest(key=b"%d" % key, value=bytes(size))
                applier.apply([machine.entry(*[put] * (round_bytes // size // 10))])
            with closing(engine.snapshot()):  # a backup, which delays the freeing
                applier.apply([machine.entry(rpc.CompactionRequest(revision=applier.store.current_revision))])
                while applier.store.compact_step(1000):
                    pass
                finish(engine.free_space())
            finish(engine.free_space())
            assert applier.store.operations.compacted
            assert engine.approximate_size_bytes() < 2 * round_bytes


@pytest.mark.sources
def test_the_values_of_other_commands_survive_a_broken_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = Store.put

    def put_unless_bad(store: Store, key: bytes, value: bytes, lease: int) -> None:
        put(store, key, value, lease)
        if key == b"bad":
            raise ZeroDivisionError

    monkeypatch.setattr(Store, "put", put_unless_bad)
    member, machine = Member(tmp_path), StateMachine()
    values = {b"a": b"a" * 5000, b"bad": b"b" * 6000, b"c": b"c" * 7000}
    entry = machine.entry(*(rpc.PutRequest(key=key, value=value) for key, value in values.items()))
    with pytest.raises(BrokenCommandError) as raised:
        member.feed(entry)
    apply_again(member.applier, (entry,), raised.value)
    found = [kv.KeyValue.FromString(record) for _, record in revisions(member.state)]
    assert [(pair.key, pair.value) for pair in found] == [(b"a", values[b"a"]), (b"c", values[b"c"])]
    member.close()


@pytest.mark.parametrize(
    ("latency_s", "seek_s", "expected"),
    [
        (0, 0.0001, [1, 2, 4, 8, 16, 32, 1]),
        (0, 0.008, [1, *[2] * 31, 1]),
        (0.012, 0, [1, 2, 4, 8, 16, 32, 1]),
    ],
    ids=["fast", "spinning", "network"],
)
@pytest.mark.sources
def test_a_disk_gets_only_as_many_reads_as_it_handles_at_once(
    monkeypatch: pytest.MonkeyPatch, latency_s: float, seek_s: float, expected: list[int]
) -> None:
    counts: list[int] = []
    monkeypatch.setattr(page_cache, "_read_together", lambda extents: counts.append(len(extents)))
    monkeypatch.setattr(page_cache, "perf_counter", lambda: len(counts) * latency_s + sum(counts) * seek_s)
    page_cache.prefetch([(f"file {number}", 0, 20_000) for number in range(64)])
    assert counts == expected


def test_loaded_values_are_synced_seldom_but_before_the_state(tmp_path: Path, monkeypatch) -> None:
    synced_bytes: dict[int, int] = {}
    syncs = []

    def sync_data(descriptor: int) -> None:
        status = os.fstat(descriptor)
        synced_bytes[status.st_ino] = status.st_size
        syncs.append(descriptor)

    monkeypatch.setattr("kvnode.storage.values.files.sync_data", sync_data)
    monkeypatch.setattr("kvnode.storage.values.files.LOADED_FILE_BYTES", 5 << 20)
    member = Member(tmp_path)
    for revision in range(2, 22):
        record = encode_record(b"key", 2, revision, 1, bytes(1 << 20), 0)
        member.state.load([(revision_key(revision, 0), record)])
    member.state.sync()
    files = [file.stat() for file in (tmp_path / "state" / VALUES).iterdir()]
    assert synced_bytes == {file.st_ino: file.st_size for file in files}
    assert len(files) == 4
    assert len(syncs) <= 6
    member.close()
