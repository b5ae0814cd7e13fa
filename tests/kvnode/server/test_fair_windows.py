"""The admission's queue and windows, with a simulated member in virtual time."""

import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable

import pytest
from kvnode.api.load.fair_queue import FairQueue
from kvnode.api.load.flow import Flow
from kvnode.api.load.sizing import MAX_US, MIN_US, SINGLE_CLIENT_FACTOR, Sizing, has_one_client
from kvnode.api.load.window import Slot, Window
from kvnode.server.errors import RequestTimeoutError, TooManyRequestsError
from kvnode.server.stats import MemberStats
from kvnode.status import KvError

LIMIT_US = 4000


class World:
    """Does started requests in order, each in the time of its cost. A sender is ``client/connection``."""

    def __init__(self, max_waiting: int = 10_000, max_bytes: int = 0, reserve_us: int = 0) -> None:
        self.now_us = 0
        self._soon: deque[Callable[[], None]] = deque()
        self.window = Window(self._soon.append, LIMIT_US, max_waiting, max_bytes, reserve_us)
        self.started: deque[tuple[Slot, bool]] = deque()
        self.served_us: Counter[str] = Counter()
        self.longest_us: Counter[str] = Counter()
        self.refused: Counter[tuple[str, type]] = Counter()

    def send(self, sender: str, cost_us: int, size_bytes: int = 0, *, repeats: bool = False) -> Slot:
        def done(error: KvError | None) -> None:
            if error is None:
                self.started.append((slot, repeats))
            else:
                self.refused[sender, type(error)] += 1

        flow = Flow(sender.partition("/")[0].encode(), sender, sender == "root")
        slot = Slot(flow, done, cost_us, size_bytes, self.now_us / 1e6)
        self.window.enter(slot)
        return slot

    def flood(self, sender: str, cost_us: int, count: int, size_bytes: int = 0) -> None:
        for _ in range(count):
            self.send(sender, cost_us, size_bytes, repeats=True)

    def run(self, time_us: int) -> None:
        end_us = self.now_us + time_us
        while self.now_us < end_us and (self._soon or self.started):
            if self._soon:
                self._soon.popleft()()
                continue
            slot, repeats = self.started.popleft()
            sender = slot.flow.peer
            self.now_us += slot.cost_us
            self.served_us[sender] += slot.cost_us
            self.longest_us[sender] = max(self.longest_us[sender], self.now_us - round(slot.arrived_s * 1e6))
            slot.leave()
            if repeats:
                self.send(sender, slot.cost_us, repeats=True)


def test_clients_get_equal_time_and_their_connections_share_it() -> None:
    world = World(reserve_us=2000)
    world.flood("early", 100, 500)
    world.run(500_000)
    assert world.served_us.pop("early") == 500_000, "alone, it has the whole member"
    world.flood("large", 9000, 20)
    world.flood("many/1", 200, 2000)
    world.flood("many/2", 700, 50)
    world.run(1_200_000)
    shares = {"early": 400_000, "large": 400_000, "many/1": 200_000, "many/2": 200_000}
    assert dict(world.served_us) == pytest.approx(shares, rel=0.05)


@pytest.mark.parametrize("quiet", ["quiet", "noisy/quiet"])
@pytest.mark.parametrize(("connections", "count", "cost_us"), [(1, 500, 620), (16, 1, 10_000), (200, 5, 300)])
def test_a_quiet_request_waits_for_one_window(quiet: str, connections: int, count: int, cost_us: int) -> None:
    world = World(reserve_us=2000)
    for number in range(connections):
        world.flood(f"noisy/{number}", cost_us, count)
    for _ in range(100):
        world.send(quiet, 26)
        world.run(10_000)
    world.run(20_000)
    assert world.served_us[quiet] == 2600
    assert world.longest_us[quiet] <= LIMIT_US + 2 * cost_us


def test_a_huge_request_does_not_starve() -> None:
    world = World()
    world.flood("small", 100, 500)
    world.send("huge", 10**7)
    world.run(300_000)
    assert world.served_us["huge"]


@pytest.mark.parametrize("size_bytes", [10, 500_000])
def test_the_heaviest_is_refused_first(size_bytes: int) -> None:
    world = World(100, 2_000_000)
    world.flood("noisy/bulk", 2000, 200, size_bytes)
    world.flood("quiet", 100, 15, 20_000)
    world.flood("noisy/other", 100, 5, 20_000)
    assert list(world.refused) == [("noisy/bulk", TooManyRequestsError)]
    assert world.window.waiting.count <= 100
    assert world.window.waiting.weight <= 2_000_000


def test_root_has_a_small_reserve_beside_any_number_of_clients() -> None:
    world = World(100, reserve_us=2000)
    for number in range(300):
        world.send(f"host{number}", 100)
    world.flood("root", 100, 50)
    assert Counter(slot.flow.is_root for slot, _ in world.started) == {False: 60, True: 5}


def test_lost_requests_do_not_block_the_window() -> None:
    world = World()
    world.send("a", LIMIT_US)
    lost, _ = world.started.pop()
    world.send("b", 1)
    for served_us in (0, 1):
        world.window.begin_period(LIMIT_US)
        world.run(100)
        assert world.served_us["b"] == served_us
    lost.leave()
    assert world.window.used_us == 0


def test_a_request_that_is_applied_for_long_keeps_its_place_in_the_window() -> None:
    world = World()
    world.send("a", LIMIT_US)
    for _ in range(3):
        world.window.begin_period(LIMIT_US, is_applying=True)
    assert world.window.used_us == LIMIT_US


def test_late_and_cancelled_requests_never_start() -> None:
    world = World()
    world.send("first", LIMIT_US)
    world.send("late", 1)
    world.now_us = 8_000_000
    world.send("wanted", 1)
    world.window.expire(1.0)
    world.send("cancelled", 1).is_cancelled = True
    world.run(10_000)
    assert list(world.served_us) == ["first", "wanted"]
    assert world.refused["late", RequestTimeoutError] == 1


@pytest.mark.parametrize("seed", range(3))
def test_each_item_leaves_once_and_a_connection_keeps_its_order(seed: int) -> None:
    rng, queue = random.Random(seed), FairQueue()
    lines: dict[tuple[bytes, str], deque[int]] = defaultdict(deque)
    for number in range(5000):
        if (choice := rng.random()) < 0.6 or not queue.count:
            sender = b"%d" % rng.randrange(2 * 10**seed), str(rng.randrange(3))
            lines[sender].append(number)
            queue.push(Flow(*sender), (sender, number), rng.randint(1, 999), rng.randint(1, 9))
        elif choice < 0.65:
            assert all(lines[sender].pop() == item for sender, item in queue.drop_heaviest())
        else:
            gone = queue.drop_oldest(lambda item: item[1] % 7 == 0) if choice < 0.66 else [queue.pop()]
            assert all(lines[sender].popleft() == item for sender, item in gone)
    while queue.count:
        sender, item = queue.pop()
        assert lines[sender].popleft() == item
    assert not queue.weight
    assert not any(lines.values())


def test_the_window_grows_for_a_client_alone_and_for_a_slow_disk() -> None:
    stats = MemberStats()
    sizing = Sizing(stats)

    def limit_us(*loads: tuple[bytes, int], remote_writes: int = 0, changes_us: int = 0) -> int:
        flows = [Flow(client, "") for client, _ in loads]
        for flow, (_, cost_us) in zip(flows, loads, strict=True):
            flow.cost_us = cost_us
        return sizing.limit_us(
            MIN_US, is_alone=has_one_client(flows, remote_writes, changes_us), has_idled=False
        )

    heavy = (b"a", 100_000)
    assert limit_us(heavy, heavy) == SINGLE_CLIENT_FACTOR * MIN_US
    assert limit_us(heavy, (b"b", 100_000)) == limit_us(heavy, (b"a", 500)) == MIN_US
    assert limit_us(heavy, remote_writes=25, changes_us=110_000) == MIN_US
    assert limit_us(heavy, remote_writes=25, changes_us=300_000) == SINGLE_CLIENT_FACTOR * MIN_US, (
        "large writes"
    )
    assert limit_us(*((b"a", 26 * puts) for puts in range(1, 12))) == SINGLE_CLIENT_FACTOR * MIN_US, "chance"
    stats.wal_fsync_s.observe(0.01)
    assert limit_us() == limit_us() == MIN_US + 32_000
    stats.wal_fsync_s.observe(0.0005)
    assert limit_us() == MIN_US
    stats.wal_fsync_s.observe(0.01)
    stats.log_bytes += 2**22
    assert limit_us() == MIN_US, "a large sync is slow on any disk"


def test_the_window_of_a_client_alone_doubles_while_the_member_idles() -> None:
    sizing, limit_us = Sizing(MemberStats()), MIN_US
    for has_idled, next_us in (
        (True, 48_000),
        (True, 96_000),
        (False, 96_000),
        (True, 192_000),
        (True, MAX_US),
    ):
        limit_us = sizing.limit_us(limit_us, is_alone=True, has_idled=has_idled)
        assert limit_us == next_us
    assert sizing.limit_us(limit_us, is_alone=False, has_idled=True) == MIN_US


def test_estimates_are_corrected_by_the_time_in_apply() -> None:
    stats = MemberStats()
    sizing = Sizing(stats)
    for applied_s, own_part, slowness in (
        (0.15, 1.0, 3.0),
        (0.2, 0.5, 2.0),
        (9.0, 1.0, 8.0),
        (0.01, 1.0, 1.0),
    ):
        for _ in range(12):
            stats.apply_s.observe(applied_s)
            sizing.calibrate(50_000, own_part)
        assert sizing.slowness == pytest.approx(slowness, rel=0.01)
