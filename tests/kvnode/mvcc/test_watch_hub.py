"""Watchers get every event once and in order, even if they are slow."""

import pytest
from kvnode.mvcc import watch
from kvnode.mvcc.errors import CompactedError, WatchRangeEmptyError
from kvnode.mvcc.watch import WatchHub, WatchSpec
from kvnode.pb import kv_pb2 as kv
from kvnode.pb import rpc_pb2 as rpc
from kvtest.members.state_machine import StateMachine

ALL = WatchSpec(b"\0", b"\0")


class Sink:
    """Accepts ``room`` deliveries and refuses all others."""

    def __init__(self, room=10**9):
        self.room = room
        self.deliveries = []
        self.compact_revision = None

    def deliver(self, watcher, revision, batch):
        if self.room <= 0:
            return False
        self.room -= 1
        self.deliveries.append((revision, batch))
        return True

    def compacted(self, watcher, compact_revision):
        assert self.compact_revision is None
        self.compact_revision = compact_revision

    @property
    def revisions(self):
        """The revisions of the headers."""
        return [revision for revision, _ in self.deliveries]

    @property
    def seen(self):
        """The revision and key of every event, and whether it is a deletion."""
        return [
            (event.mod_revision, event.key, event.is_deletion)
            for _, batch in self.deliveries
            for event in batch.events
        ]

    @property
    def messages(self):
        """Every event as a protobuf message."""
        return [
            message
            for _, batch in self.deliveries
            for message in rpc.WatchResponse.FromString(batch.encoded).events
        ]


class World:
    """A state machine with a hub, connected like in a member."""

    def __init__(self):
        self.machine = StateMachine()
        self.hub = WatchHub(self.machine.applier.store)
        self._notified = 0

    def put(self, key, value=b"v"):
        self.machine.put(key, value)
        self._notify()

    def delete(self, key, range_end=b""):
        self.machine.delete(key, range_end)
        self._notify()

    def txn(self, *ops):
        self.machine.do(rpc.TxnRequest(success=ops))
        self._notify()

    def put_together(self, *pairs):
        """Apply a revision for each pair, all in one batch."""
        self.machine.batch(*(rpc.PutRequest(key=key, value=value) for key, value in pairs))
        self._notify()

    def watch(self, spec, room=10**9):
        sink = Sink(room)
        return self.hub.create(spec, sink), sink

    def settle(self, max_revisions=1000):
        while self.hub.catch_up(max_revisions):
            pass

    def _notify(self):
        for batch in self.machine.batches[self._notified :]:
            list(self.hub.notify_batch(batch.changes))
        self._notified = len(self.machine.batches)


@pytest.fixture
def world():
    return World()


def test_a_watch_without_a_start_revision_gets_new_events(world):
    world.put(b"a")
    watcher, sink = world.watch(ALL)
    assert watcher.is_synced
    world.put(b"a")
    world.delete(b"a")
    assert sink.seen == [(3, b"a", False), (4, b"a", True)]
    assert sink.revisions == [3, 4]


def test_creating_a_watch_never_calls_its_sink(world):
    world.put(b"a")
    watcher, sink = world.watch(ALL._replace(start_revision=2))
    assert (sink.deliveries, watcher.is_synced) == ([], False)


def test_a_watch_of_the_past_catches_up(world):
    world.put(b"a")
    world.put(b"b")
    world.delete(b"a")
    _, sink = world.watch(ALL._replace(start_revision=2))
    world.settle()
    assert sink.seen == [(2, b"a", False), (3, b"b", False), (4, b"a", True)]
    assert sink.revisions == [4]


def test_a_watch_catches_up_in_steps(world):
    for _ in range(10):
        world.put(b"a")
    _, sink = world.watch(ALL._replace(start_revision=2))
    world.settle(max_revisions=4)
    assert [len(batch) for _, batch in sink.deliveries] == [4, 4, 2]
    assert [revision for revision, _, _ in sink.seen] == list(range(2, 12))


def test_writes_during_the_catch_up_are_neither_lost_nor_repeated(world):
    for _ in range(6):
        world.put(b"a")
    watcher, sink = world.watch(ALL._replace(start_revision=2))
    assert world.hub.catch_up(2)
    world.put(b"a")
    world.settle(2)
    world.put(b"a")
    assert watcher.is_synced
    assert [revision for revision, _, _ in sink.seen] == list(range(2, 10))


def test_all_events_of_a_revision_are_delivered_together(world):
    ops = [rpc.RequestOp(request_put=rpc.PutRequest(key=key)) for key in (b"b", b"a", b"c")]
    _, live = world.watch(ALL)
    world.txn(*ops)
    _, late = world.watch(ALL._replace(start_revision=2))
    world.settle(1)
    expected = [(2, b"b", False), (2, b"a", False), (2, b"c", False)]
    assert [sink.seen for sink in (live, late)] == [expected, expected]
    assert len(live.deliveries) == len(late.deliveries) == 1


def test_the_revisions_of_one_batch_come_together_from_each_watchers_start(world):
    sinks = [world.watch(ALL._replace(start_revision=start))[1] for start in (0, 4, 3, 6)]
    world.put_together(*[(b"a", b"v")] * 4)
    assert [[event[0] for event in sink.seen] for sink in sinks] == [[2, 3, 4, 5], [4, 5], [3, 4, 5], []]
    assert [sink.revisions for sink in sinks] == [[5], [5], [5], []]


@pytest.mark.parametrize("cache_bytes", [0, 2**30])
def test_revisions_come_together_only_up_to_a_size_that_includes_previous_pairs(world, cache_bytes):
    """Clients of gRPC refuse a response of more than 4 MiB."""
    world.machine.applier.store.resize_cache(cache_bytes)
    keys = [b"%02d" % number for number in range(30)]
    world.put_together(*((key, bytes(200_000)) for key in keys))
    _, sink = world.watch(ALL._replace(prev_kv=True))
    world.put_together(*((key, b"v") for key in keys))
    assert [len(batch) for _, batch in sink.deliveries] == [2] * 15
    assert [len(message.prev_kv.value) for message in sink.messages] == [200_000] * 30


@pytest.mark.parametrize("is_kept", [False, True])
def test_revisions_that_were_refused_together_come_later(world, monkeypatch, is_kept):
    if not is_kept:
        monkeypatch.setattr(world.hub.held, "hold", lambda *_, **__: False)
    behind = []
    world.hub.on_behind.append(lambda: behind.append(world.hub.needs_catch_up))
    watcher, sink = world.watch(ALL._replace(start_revision=3), room=0)
    world.put_together(*[(b"a", b"v")] * 4)
    assert (behind, world.hub.progress([watcher])) == ([True], None)
    sink.room = 10
    world.settle()
    assert ([event[0] for event in sink.seen], world.hub.progress([watcher])) == ([3, 4, 5], 5)


def test_a_watch_gets_only_events_of_its_range(world):
    _, one = world.watch(WatchSpec(b"k1"))
    _, prefix = world.watch(WatchSpec(b"k", b"l"))
    _, rest = world.watch(WatchSpec(b"k2", b"\0"))
    for key in (b"k1", b"k2", b"l"):
        world.put(key)
    assert [key for _, key, _ in one.seen] == [b"k1"]
    assert [key for _, key, _ in prefix.seen] == [b"k1", b"k2"]
    assert [key for _, key, _ in rest.seen] == [b"k2", b"l"]


def test_an_empty_key_means_the_first_key(world):
    _, sink = world.watch(WatchSpec(b"", b"\0"))
    world.put(b"a")
    assert sink.seen == [(2, b"a", False)]


@pytest.mark.parametrize("bounds", [(b"b", b"a"), (b"b", b"b")], ids=["reversed", "equal"])
def test_a_range_without_keys_is_refused(world, bounds):
    with pytest.raises(WatchRangeEmptyError, match="mvcc: watcher range is empty"):
        world.watch(WatchSpec(*bounds))


def test_a_negative_start_is_refused_as_compacted(world):
    with pytest.raises(CompactedError):
        world.watch(ALL._replace(start_revision=-1))


def test_a_watch_from_a_future_revision_gets_nothing_before_it(world):
    """etcd issue 20221: there are no events and no progress before the start."""
    watcher, sink = world.watch(ALL._replace(start_revision=4))
    assert world.hub.progress([watcher]) is None
    world.put(b"a")
    world.put(b"a")
    assert (sink.deliveries, world.hub.progress([watcher])) == ([], None)
    world.put(b"a")
    assert [revision for revision, _, _ in sink.seen] == [4]
    assert world.hub.progress([watcher]) == 4


def test_a_watch_from_a_future_revision_survives_a_snapshot(world):
    watcher, sink = world.watch(ALL._replace(start_revision=5))
    world.hub.reset(world.machine.applier.store)
    world.settle()
    for _ in range(4):
        world.put(b"a")
    assert watcher.is_synced
    assert [revision for revision, _, _ in sink.seen] == [5]


def test_filters_drop_events(world):
    _, deletions = world.watch(ALL._replace(no_put=True))
    _, puts = world.watch(ALL._replace(no_delete=True))
    world.put(b"a")
    world.delete(b"a")
    assert deletions.seen == [(3, b"a", True)]
    assert puts.seen == [(2, b"a", False)]


def test_previous_pairs_are_those_before_the_change(world):
    _, live = world.watch(ALL._replace(prev_kv=True))
    world.put(b"a", b"1")
    world.put(b"a", b"2")
    world.delete(b"a")
    world.put(b"a", b"3")
    _, late = world.watch(ALL._replace(prev_kv=True, start_revision=2))
    world.settle()
    for sink in (live, late):
        assert [event.prev_kv.value for event in sink.messages] == [b"", b"1", b"2", b""]
        assert [event.HasField("prev_kv") for event in sink.messages] == [False, True, True, False]


def test_a_compaction_between_two_steps_leaves_out_the_previous_pairs_that_it_deletes(world, monkeypatch):
    """A member took the missing records for damage, and ended."""
    monkeypatch.setattr(watch, "WORK_PER_STEP", 10)
    for number in range(50):
        world.put(b"k%02d" % number)
    _, sink = world.watch(ALL._replace(prev_kv=True))
    world.machine.batch(rpc.DeleteRangeRequest(key=b"k", range_end=b"l"), rpc.CompactionRequest(revision=52))
    ((revision, changes),) = world.machine.batches[-1].changes
    for _ in world.hub.notify_batch([(revision, changes)]):
        while world.machine.applier.store.compact_step(100):
            pass
    assert [message.HasField("prev_kv") for message in sink.messages] == [False] * 50


@pytest.mark.sources
def test_neighbouring_previous_pairs_need_few_single_look_ups(world, monkeypatch):
    values = [b"%d" % number * 50 for number in range(200)]
    for number, value in enumerate(values):
        world.put(b"k%03d" % number, value)
    store = world.machine.applier.store
    store.resize_cache(0)
    _, sink = world.watch(ALL._replace(prev_kv=True))
    look_up, look_ups = store.scanned_record, []
    monkeypatch.setattr(store, "scanned_record", lambda *given: look_ups.append(given) or look_up(*given))
    world.delete(b"k", b"l")
    assert [message.prev_kv.value for message in sink.messages] == values
    assert len(look_ups) < len(values) / 4  # this engine treats some records as cold


def test_no_previous_pair_is_read_for_a_filtered_event(world):
    for number in range(40):
        world.put(b"k%02d" % number)
    world.machine.applier.store.resize_cache(0)
    _, sink = world.watch(ALL._replace(prev_kv=True, no_put=True))
    kinds = ("request_delete_range", "request_put")
    world.txn(*({kinds[number % 2]: {"key": b"k%02d" % number}} for number in range(40)))
    ((_, changes),) = world.machine.batches[-1].changes
    assert [message.prev_kv.value for message in sink.messages] == [b"v"] * 20
    assert not any(change.replaced for change in changes if not change.is_deletion)


def test_large_previous_pairs_are_read_in_steps(world):
    """Deleting 30 keys with 1 MB each took a step of 0.15 s if somebody watched them."""
    for number in range(20):
        world.put(b"%d" % number, bytes(2**20))
    _, sink = world.watch(ALL._replace(prev_kv=True))
    world.machine.delete(b"\0", b"\0")
    ((revision, changes),) = world.machine.batches[-1].changes
    *steps, join = world.hub.notify_batch([(revision, changes)])
    assert len(steps) >= 9
    assert join is not None, "another thread should join the parts"
    assert len(sink.messages) == 20
    assert all(len(message.prev_kv.value) == 2**20 for message in sink.messages)


def test_large_previous_pairs_come_in_several_batches_during_the_catch_up(world):
    """All in one, 1000 deletions of 1 MB values would take gigabytes of memory."""
    for number in range(20):
        world.put(b"%02d" % number, bytes(2**20))
    for number in range(20):
        world.delete(b"%02d" % number)
    _, sink = world.watch(ALL._replace(start_revision=22, prev_kv=True))
    world.settle()
    assert [revision for revision, _, _ in sink.seen] == list(range(22, 42))
    assert max(len(batch.encoded) for _, batch in sink.deliveries) < 6 * 2**20


def test_a_deletion_has_only_key_and_revision(world):
    _, sink = world.watch(ALL)
    world.put(b"a", b"1")
    world.delete(b"a")
    assert sink.messages[1] == kv.Event(type=kv.Event.DELETE, kv=kv.KeyValue(key=b"a", mod_revision=3))


def test_a_previous_pair_that_was_compacted_is_left_out(world):
    world.put(b"a", b"1")
    world.put(b"a", b"2")
    world.put(b"a", b"3")
    world.machine.compact(3, finish=False)
    _, sink = world.watch(ALL._replace(prev_kv=True, start_revision=3))
    world.settle()
    assert [event.prev_kv.value for event in sink.messages] == [b"", b"2"]


def test_watchers_of_one_range_share_the_encoded_batch(world):
    sinks = [world.watch(ALL)[1] for _ in range(3)]
    world.put(b"a")
    batches = {id(sink.deliveries[0][1]) for sink in sinks}
    assert len(batches) == 1


def test_a_slow_watcher_gets_all_events_later(world):
    watcher, sink = world.watch(ALL, room=1)
    for _ in range(5):
        world.put(b"a")
    assert not watcher.is_synced
    assert world.hub.progress([watcher]) is None
    assert not world.hub.catch_up()
    sink.room = 10
    world.settle(2)
    world.put(b"a")
    assert watcher.is_synced
    assert [revision for revision, _, _ in sink.seen] == [2, 3, 4, 5, 6, 7]


def test_a_slow_watcher_does_not_delay_others(world):
    world.watch(ALL, room=0)
    _, other = world.watch(ALL)
    world.put(b"a")
    world.put(b"a")
    assert other.revisions == [2, 3]
    assert world.hub.slow_count == 1


def test_a_full_sink_is_asked_once_for_all_of_its_watchers(world):
    """With 100,000 watches of a client that reads nothing, each attempt would take 0.1 s."""
    asked = 0

    class Full(Sink):
        def deliver(self, watcher, revision, batch):
            nonlocal asked
            asked += 1
            return False

    sink = Full()
    for _ in range(100):
        world.hub.create(ALL, sink)
    _, other = world.watch(ALL, room=0)
    world.put(b"k")
    asked, other.room = 0, 1
    world.settle()
    assert (asked, other.seen) == (1, [(2, b"k", False)])


def test_a_step_is_limited_if_thousands_of_ranges_contain_the_same_keys(world, monkeypatch):
    """Deleting 2000 keys in 3000 watched ranges took a step of 1.3 s."""
    monkeypatch.setattr(watch, "WORK_PER_STEP", 100)
    for number in range(50):
        world.watch(WatchSpec(b"a%02d" % number, b"z"))
    for number in range(20):
        world.machine.put(b"m%02d" % number, b"v")
    world.machine.delete(b"m", b"n")
    (revision, changes), *_ = world.machine.batches[-1].changes
    steps = iter(world.hub.notify_batch([(revision, changes)]))
    before_the_first_delivery = 0
    while not world.hub.delivered_events:
        next(steps)
        before_the_first_delivery += 1
    assert before_the_first_delivery >= 20 * 50 // 150


def test_many_slow_watchers_are_put_aside_in_steps(world, monkeypatch):
    monkeypatch.setattr(watch, "WORK_PER_STEP", 10)
    for _ in range(100):
        world.watch(ALL, room=0)
    world.machine.put(b"k", b"v")
    (revision, changes), *_ = world.machine.batches[-1].changes
    slow = [world.hub.slow_count for _ in world.hub.notify_batch([(revision, changes)])]
    assert slow == [0] * 10 + list(range(9, 100, 10))


def test_a_refused_batch_is_delivered_again_with_its_own_revision(world):
    _, sink = world.watch(ALL, room=0)
    world.put(b"a")
    world.put(b"a")
    sink.room = 10
    world.settle()
    assert sink.revisions == [2, 3]


def test_a_start_below_the_compact_revision_ends_the_watch(world):
    for _ in range(4):
        world.put(b"a")
    world.machine.compact(4)
    _, sink = world.watch(ALL._replace(start_revision=3))
    world.settle()
    assert (sink.compact_revision, sink.deliveries) == (4, [])
    assert len(world.hub) == 0


def test_a_watch_from_the_compacted_revision_gets_a_deletion_there(world):
    """etcd issue 19179: a deletion exactly at the compacted revision is still delivered."""
    world.put(b"a")
    world.delete(b"a")
    world.machine.compact(3)
    _, sink = world.watch(ALL._replace(start_revision=3))
    world.settle()
    assert sink.seen == [(3, b"a", True)]


def test_a_slow_watcher_ends_if_its_events_are_compacted(world):
    _, sink = world.watch(ALL, room=1)
    for _ in range(5):
        world.put(b"a")
    world.machine.compact(6)
    sink.room = 10
    world.settle()
    # The refused batch was kept, but the later events are compacted.
    assert [revision for revision, _, _ in sink.seen] == [2, 3]
    assert sink.compact_revision == 6


def test_a_compaction_does_not_affect_watchers_that_are_up_to_date(world):
    _, sink = world.watch(ALL)
    world.put(b"a")
    world.put(b"a")
    world.machine.compact(3)
    world.put(b"a")
    assert (sink.revisions, sink.compact_revision) == ([2, 3, 4], None)


def test_a_cancelled_watcher_gets_no_more_events(world):
    watcher, sink = world.watch(ALL)
    behind, late = world.watch(ALL._replace(start_revision=1))
    world.hub.cancel(watcher)
    world.hub.cancel(watcher)
    world.hub.cancel(behind)
    world.put(b"a")
    world.settle()
    assert (sink.deliveries, late.deliveries, len(world.hub)) == ([], [], 0)


def test_a_blocked_watcher_can_be_cancelled(world):
    watcher, sink = world.watch(ALL, room=0)
    world.put(b"a")
    world.hub.cancel(watcher)
    sink.room = 1
    world.settle()
    assert (sink.deliveries, world.hub.needs_catch_up) == ([], False)


def test_progress_is_reported_only_if_all_watchers_are_up_to_date(world):
    first, _ = world.watch(ALL)
    second, sink = world.watch(ALL, room=0)
    assert world.hub.progress([first, second]) == 1
    world.put(b"a")
    assert world.hub.progress([first]) == 2
    assert world.hub.progress([first, second]) is None
    sink.room = 1
    world.settle()
    assert world.hub.progress([first, second]) == 2


def test_progress_without_watchers_is_the_current_revision(world):
    """etcd issue 17507: this works on a stream without any event."""
    world.put(b"a")
    assert world.hub.progress([]) == 2


def test_watchers_catch_up_with_a_snapshot(world):
    synced, sink = world.watch(ALL)
    blocked, full = world.watch(ALL, room=0)
    world.put(b"a")
    ahead = World()
    for key in (b"a", b"b", b"c"):
        ahead.put(key)
    world.hub.reset(ahead.machine.applier.store)
    assert world.hub.progress([synced]) is None
    full.room = 10
    world.settle()
    assert [event[:2] for event in sink.seen] == [(2, b"a"), (3, b"b"), (4, b"c")]
    assert [event[:2] for event in full.seen] == [(2, b"a"), (3, b"b"), (4, b"c")]
    assert synced.is_synced
    assert blocked.is_synced


def test_a_watcher_ends_if_a_snapshot_has_compacted_its_events(world):
    _, sink = world.watch(ALL)
    ahead = World()
    for _ in range(5):
        ahead.put(b"a")
    ahead.machine.compact(5)
    world.hub.reset(ahead.machine.applier.store)
    world.settle()
    assert sink.compact_revision == 5


@pytest.mark.parametrize("has_compacted", [False, True])
def test_many_watchers_go_on_or_end_in_steps_after_a_snapshot(world, monkeypatch, has_compacted):
    """All at once, 100,000 of them would stop the event loop for 0.2 s, and for 1 s if they end."""
    monkeypatch.setattr(watch, "WORK_PER_STEP", 10)
    watchers = [world.watch(ALL)[0] for _ in range(100)]
    ahead = World()
    if has_compacted:
        for _ in range(5):
            ahead.put(b"a")
        ahead.machine.compact(5)
    world.hub.reset(ahead.machine.applier.store)
    steps = 1
    while world.hub.catch_up():
        steps += 1
    assert steps >= 10
    assert all(watcher.is_synced != has_compacted for watcher in watchers)


def test_several_watchers_catch_up_in_turn(world):
    for _ in range(60):
        world.put(b"a")
    pairs = [world.watch(ALL._replace(start_revision=start)) for start in (2, 30, 55)]
    # A watcher that is far behind must not delay the others.
    for _ in range(3):
        world.hub.catch_up(5)
    assert all(sink.deliveries for _, sink in pairs)
    world.settle(5)
    assert [[revision for revision, _, _ in sink.seen] for _, sink in pairs] == [
        list(range(start, 62)) for start in (2, 30, 55)
    ]


def test_a_slow_watcher_misses_nothing_while_it_catches_up(world):
    for _ in range(9):
        world.put(b"a")
    watcher, sink = world.watch(ALL._replace(start_revision=2), room=1)
    world.settle(2)
    for _ in range(4):
        world.put(b"a")
        sink.room = 1
        world.settle(2)
    sink.room = 100
    world.settle(2)
    assert watcher.is_synced
    assert [revision for revision, _, _ in sink.seen] == list(range(2, 15))


def test_a_step_is_limited_even_if_it_reads_only_unwatched_keys(world):
    for number in range(12):
        world.put(b"large%d" % number, b"v" * 2**20)
    world.put(b"small")
    sink = Sink()
    world.hub.create(WatchSpec(b"small", b"t", start_revision=2), sink)
    slices = 1
    while world.hub.catch_up():
        slices += 1
    assert sink.revisions == [14]
    assert slices >= 3


@pytest.mark.parametrize(("key", "revisions"), [(b"a", [22, 23]), (b"none", [])])
def test_a_watch_of_one_key_skips_the_history_before_its_next_change(world, key, revisions):
    for _ in range(20):
        world.put(b"other")
    world.put(b"a")
    world.delete(b"a")
    _, sink = world.watch(WatchSpec(key, start_revision=2))
    assert not world.hub.catch_up(2)
    assert [revision for revision, _, _ in sink.seen] == revisions


@pytest.fixture
def large(world):
    """A world with 5000 changes in revision 2. A watch catches up with them in several steps."""
    keys = [b"%04d" % number for number in range(5000)]
    world.txn(*(rpc.RequestOp(request_put=rpc.PutRequest(key=key)) for key in keys))
    return world


def test_a_watch_catches_up_with_a_large_revision_in_steps(large):
    watcher, sink = large.watch(ALL._replace(start_revision=2))
    steps = 0
    while large.hub.catch_up():
        large.put(b"later%d" % steps)
        steps += 1
    assert steps >= 3
    assert watcher.is_synced
    assert [len(batch) for _, batch in sink.deliveries] == [5000, steps]
    assert [revision for revision, _, _ in sink.seen[4999:]] == list(range(2, steps + 3))


def test_a_watch_can_end_while_it_catches_up_with_a_large_revision(large):
    (ended, unread), (watcher, sink) = (large.watch(ALL._replace(start_revision=2)) for _ in range(2))
    assert large.hub.catch_up()
    large.hub.cancel(ended)
    large.settle()
    assert (unread.deliveries, len(sink.seen), watcher.is_synced) == ([], 5000, True)


def test_a_compaction_while_a_watch_catches_up_with_a_large_revision_ends_it(large):
    large.put(b"a")
    _, sink = large.watch(ALL._replace(start_revision=2))
    assert large.hub.catch_up()
    large.machine.compact(3)
    large.settle()
    assert (sink.compact_revision, sink.seen) == (3, [])


def test_a_snapshot_replaces_the_state_while_a_watch_catches_up_with_a_large_revision(large):
    watcher, sink = large.watch(ALL._replace(start_revision=2))
    assert large.hub.catch_up()
    ahead = World()
    for _ in range(5):
        ahead.put(b"a")
    large.hub.reset(ahead.machine.applier.store)
    large.settle()
    assert watcher.is_synced
    assert [revision for revision, _, _ in sink.seen] == [2, 3, 4, 5, 6]


@pytest.mark.parametrize("limit_bytes", [1, 1000, 100_000, 10**9])
def test_a_large_revision_can_be_split_into_fragments(large, limit_bytes):
    _, sink = large.watch(ALL._replace(start_revision=2))
    large.settle()
    (batch,) = [batch for _, batch in sink.deliveries]
    fragments = list(batch.fragments(limit_bytes))
    assert [event for fragment in fragments for event in fragment.events] == list(batch.events)
    assert b"".join(fragment.encoded for fragment in fragments) == batch.encoded
    assert all(len(fragment) == 1 or fragment.size_bytes <= limit_bytes for fragment in fragments)


def test_a_watch_catches_up_with_a_revision_that_is_larger_than_a_slice(world):
    keys = [b"%c%02d" % (b"ab"[number % 2], number) for number in range(14)]
    world.txn(*[{"request_put": {"key": key, "value": bytes(2**20)}} for key in keys])
    _, sink = world.watch(WatchSpec(b"a", b"b", start_revision=2))
    world.settle()
    assert sink.seen == [(2, key, False) for key in keys[::2]]


def test_clients_take_turns_at_catching_up(world):
    for _ in range(50):
        world.put(b"a")
    noisy = {
        start: world.watch(ALL._replace(start_revision=start, client=b"noisy"))[1]
        for start in range(2, 40, 2)
    }
    _, quiet = world.watch(ALL._replace(start_revision=50, client=b"quiet"))
    for _ in range(4):
        world.hub.catch_up(1)
    assert [revision for revision, _, _ in quiet.seen] == [50, 51]
    world.settle(1)
    for start, sink in noisy.items():
        assert [revision for revision, _, _ in sink.seen] == list(range(start, 52))
