"""The scheduler divides one budget among all long work.  Its clock advances only when the tests say so."""

import asyncio
import threading
from collections import Counter
from collections.abc import AsyncIterator

import pytest
from kvnode.base.scheduler import MIN_S, Priority, Scheduler, Waits, this_scheduler
from kvnode.base.turn import TURN_S

STEP_S = MIN_S / 3.5


class World:
    """Counts turns, and the steps that are taken in each."""

    def __init__(self) -> None:
        self.now_s = 0.0
        #: What other work costs in each turn.
        self.load_s = 0.0
        self.turn = 0
        self.taken: list[tuple[int, object]] = []
        self.scheduler = Scheduler(lambda: self.now_s)

    async def count_turns(self) -> None:
        while True:
            self.turn += 1
            self.now_s += self.load_s
            await asyncio.sleep(0)

    def step(self, name: object) -> None:
        self.now_s += STEP_S
        self.taken.append((self.turn, name))

    def steps(self, name: object, count: int) -> Waits[object]:
        for _ in range(count):
            self.step(name)
            yield None
        return name

    @property
    def usual_steps(self) -> int:
        return Counter(Counter(turn for turn, _ in self.taken).values()).most_common(1)[0][0]


@pytest.fixture
async def world() -> AsyncIterator[World]:
    world = World()
    counting = asyncio.create_task(world.count_turns())
    yield world
    counting.cancel()


async def test_a_loop_has_one_scheduler() -> None:
    assert this_scheduler() is this_scheduler()


async def test_all_work_shares_one_budget(world: World) -> None:
    priorities = [Priority.CLIENT, Priority.UPKEEP] * 10
    work = [world.scheduler.run(world.steps(each, 20), each) for each in priorities]
    assert await asyncio.gather(*work) == priorities
    assert max(Counter(turn for turn, _ in world.taken).values()) == 4


@pytest.mark.parametrize(("load_s", "steps"), [(6 * MIN_S, 11), (100 * TURN_S, 35)])
async def test_the_budget_grows_with_the_load_up_to_a_limit(world: World, load_s: float, steps: int) -> None:
    world.load_s = load_s
    await world.scheduler.run(world.steps("", 500), Priority.UPKEEP)
    assert steps <= world.usual_steps <= steps + 1


async def test_priorities_get_time_by_weight_and_save_none_while_idle(world: World) -> None:
    await world.scheduler.run(world.steps("", 1000), Priority.CLIENT)
    world.taken.clear()
    await asyncio.gather(*(world.scheduler.run(world.steps(each, 200), each) for each in Priority))
    first = Counter(name for _, name in world.taken[: 10 * sum(Priority)])
    assert all(abs(first[each] - 10 * each) <= max(1, each // 2) for each in Priority), first


async def test_work_of_one_priority_takes_steps_in_rotation(world: World) -> None:
    await asyncio.gather(*(world.scheduler.run(world.steps(name, 3), Priority.CLIENT) for name in "ab"))
    assert [name for _, name in world.taken] == list("ababab")


async def test_coroutines_stay_within_the_budget(world: World) -> None:
    async def stream() -> None:
        for _ in range(10):
            await world.scheduler.pause()
            world.step("")

    await asyncio.gather(*(stream() for _ in range(30)))
    assert max(Counter(turn for turn, _ in world.taken).values()) <= 4


async def test_others_go_on_while_work_waits_for_a_thread_or_a_future(world: World) -> None:
    future = asyncio.get_running_loop().create_future()
    threads = []

    def waiting() -> Waits[str]:
        yield lambda: threads.append(threading.current_thread())
        yield future
        return future.result()

    waits = asyncio.create_task(world.scheduler.run(waiting(), Priority.APPLY))
    await world.scheduler.run(world.steps("", 50), Priority.UPKEEP)
    future.set_result("done")
    assert await waits == "done"
    assert threading.current_thread() not in threads


@pytest.mark.parametrize("in_thread", [False, True])
async def test_an_error_ends_only_its_own_work(world: World, in_thread: bool) -> None:
    def failing() -> Waits[None]:
        yield (lambda: 1 / 0) if in_thread else 1 / 0

    work = [world.scheduler.run(steps, Priority.CLIENT) for steps in (failing(), world.steps("good", 9))]
    failed, result = await asyncio.gather(*work, return_exceptions=True)
    assert (type(failed), result) == (ZeroDivisionError, "good")


async def test_cancelled_work_takes_no_more_steps(world: World) -> None:
    results: list[object] = []
    work = world.scheduler.start(world.steps("callback", 10**6), Priority.CLIENT, results.append)
    task = asyncio.create_task(world.scheduler.run(world.steps("task", 10**6), Priority.CLIENT))
    await world.scheduler.run(world.steps("", 5), Priority.CLIENT)
    work.cancel()
    task.cancel()
    await asyncio.wait([task])
    world.taken.clear()
    await world.scheduler.run(world.steps("", 5), Priority.CLIENT)
    assert ({name for _, name in world.taken}, results) == ({""}, [])


async def test_work_may_be_cancelled_by_its_own_step(world: World) -> None:
    results: list[object] = []

    def steps() -> Waits[None]:
        try:
            work.cancel()
            yield None
            results.append("went on")
        finally:
            results.append("closed")

    work = world.scheduler.start(steps(), Priority.APPLY, results.append)
    await world.scheduler.run(world.steps("", 5), Priority.CLIENT)
    assert results == ["closed"]


async def test_connections_and_tasks_that_wait_for_a_turn_do_not_starve_each_other(world: World) -> None:
    turn = world.scheduler.turn

    def flood() -> None:
        world.now_s += 2 * TURN_S
        world.step("connection")

    turn.is_over()
    for _ in range(100):
        turn.postpone(flood)
    world.load_s = 2 * TURN_S
    world.now_s += world.load_s
    await turn.next()
    assert len(world.taken) <= 3
