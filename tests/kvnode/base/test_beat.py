"""Periodic timers expire together with the ticks, and the ticks keep their pace."""

import asyncio
from dataclasses import dataclass

import pytest
from kvnode.base.beat import Beat, align_to_tick

TICK_S = 0.1


@dataclass
class Loop:
    now_s: float = 1234.567

    def time(self) -> float:
        return self.now_s


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Loop:
    made = Loop()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: made)
    return made


def tick(beat: Beat, loop: Loop, late_s: float) -> float:
    """Go to the next tick, and return the time until the one after it."""
    loop.now_s = beat.due_s + late_s
    beat.advance(loop.now_s)
    return beat.due_s - loop.now_s


def test_ticks_do_not_drift(loop: Loop) -> None:
    beat, begun_s = Beat(TICK_S), loop.now_s
    for _ in range(99):
        tick(beat, loop, 0.002)
    assert beat.due_s - begun_s == pytest.approx(100 * TICK_S)


@pytest.mark.parametrize("late_s", [0.011, 0.099, 0.25, 60.0])
def test_a_whole_interval_follows_a_late_tick(loop: Loop, late_s: float) -> None:
    """Otherwise a member that was frozen would count the lost time towards an election."""
    assert tick(Beat(TICK_S), loop, late_s) == pytest.approx(TICK_S)


@pytest.mark.parametrize("delay_s", [0.1, 0.25, 0.5, 1.0, 5.3, 600.0])
@pytest.mark.parametrize("late_s", [0.0, 0.005, 0.037, 2.01])
def test_a_delay_ends_on_a_nearby_tick(loop: Loop, delay_s: float, late_s: float) -> None:
    beat = Beat(TICK_S)
    tick(beat, loop, late_s)
    for _ in range(100):
        loop.now_s += 0.013
        moved_s = align_to_tick(delay_s)
        ticks = (loop.now_s + moved_s - beat.due_s) / TICK_S
        assert ticks == pytest.approx(round(ticks), abs=1e-6)
        assert abs(moved_s - delay_s) <= max(TICK_S / 2, delay_s / 20) + 1e-6


def test_a_delay_stays_without_ticks_and_between_them(loop: Loop) -> None:
    assert align_to_tick(0.25) == 0.25
    Beat(1.0)
    loop.now_s += 0.3
    assert align_to_tick(0.5) == 0.5
