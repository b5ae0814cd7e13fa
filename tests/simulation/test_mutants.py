"""The simulation finds deliberate faults in the code.

``make hunt NAME=mutants`` tries all of them. These tests try a few, and check that none is outdated.
"""

import pytest
from kvtest.sim.mutants import MUTANTS, OutdatedError, hunt, mutated
from kvtest.sim.plan import PLANS, decode_acts, encode_acts, schedule_of
from kvtest.sim.seeds import replay, replay_name
from kvtest.sim.shrink import attempt, shrink

#: One for each kind of check: Raft's invariants, the history, watches, leases, and progress.
SAMPLE = (
    "promise-before-disk",
    "proposed-twice",
    "progress-ahead",
    "renewal-forgotten",
    "silent-sender-blocks",
)
BY_NAME = {mutant.name: mutant for mutant in MUTANTS}


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_every_mutant_matches_the_source(mutant) -> None:
    assert mutant.plan in PLANS
    with mutated(mutant):
        pass


def test_an_outdated_mutant_is_an_error() -> None:
    outdated = MUTANTS[0]._replace(old="no such text")
    with pytest.raises(OutdatedError), mutated(outdated):
        pass


@pytest.mark.slow
@pytest.mark.timeout(0)
@pytest.mark.parametrize(
    "name", [name if name in SAMPLE else pytest.param(name, marks=pytest.mark.nightly) for name in BY_NAME]
)
def test_the_simulation_finds_a_deliberate_fault(name: str) -> None:
    caught = hunt(BY_NAME[name])
    print(name, caught)
    assert caught.by, f"{name}: {BY_NAME[name].fault}: not found in {caught.seeds} seeds"


def test_a_schedule_can_be_written_as_one_line() -> None:
    schedule = schedule_of(7, PLANS["bad-disks"])
    kept = [act for act in schedule if act.number % 3 != 1]
    assert decode_acts(encode_acts(kept), schedule) == kept
    assert encode_acts(schedule_of(7, PLANS["three-members"])[:0]) == ""


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_a_failed_run_can_be_shortened_and_repeated() -> None:
    mutant = BY_NAME["progress-ahead"]
    plan = PLANS[mutant.plan]
    with mutated(mutant):
        failure = attempt(plan, 0, schedule_of(0, plan))
        assert failure is not None
        shorter = shrink(failure, 20, print)
        assert len(shorter.acts) < len(failure.acts) // 3
        again = replay(replay_name(shorter, mutant.plan))
        assert again is not None
        assert str(again) == str(shorter)
    assert replay(replay_name(shorter, mutant.plan)) is None, "without the fault, the run must succeed"
