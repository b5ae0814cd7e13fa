"""Raft with random crashes, lost writes, partitions, lost and reordered messages, and membership changes."""

import os
from collections import Counter

import pytest
from kvtest.raft.fuzz import FuzzPlan, RaftFuzz

PLANS = {
    "three-members": FuzzPlan(),
    "five-members": FuzzPlan(voters=5, steps=6000),
    "one-member-grows": FuzzPlan(voters=1),
    "plain-raft": FuzzPlan(pre_vote=False, check_quorum=False),
    "unrest": FuzzPlan(steps=8000, pre_vote=False, check_quorum=False, conf_changes=False, unrest=4.0),
    "unrest-among-five": FuzzPlan(voters=5, steps=6000, check_quorum=False, unrest=4.0),
    "lossy": FuzzPlan(drop=0.3, duplicate=0.2, reorder=0.6, conf_changes=False),
}
SEEDS = int(os.environ.get("RAFT_SEEDS", "200"))
#: The number of seeds in the default run.
SAMPLE = 10
FIRST_SEED = int(os.environ.get("RAFT_FIRST_SEED", "0"))


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS.keys())
@pytest.mark.parametrize("seeds", [SAMPLE, pytest.param(SEEDS, marks=pytest.mark.nightly)])
@pytest.mark.costly
def test_random_faults_break_no_invariant(plan: FuzzPlan, seeds: int, seed_offset: int) -> None:
    """Checks the properties of figure 3 of the Raft paper after every step."""
    total: Counter[str] = Counter()
    first = FIRST_SEED + seed_offset
    for seed in range(first, first + seeds):
        fuzz = RaftFuzz(seed, plan)
        try:
            fuzz.run()
        except Exception as error:
            error.add_note(f"seed={seed} plan={plan}")
            raise
        total += fuzz.counts
        total["reads"] += fuzz.world.checker.confirmed_reads
        total["leaders"] += len(fuzz.world.checker.leaders)
        total["commits"] += fuzz.world.checker.max_committed
    # Without faults and commits, the test would prove nothing.
    print(dict(total))
    for what in ("delivered", "crashes", "partitions", "leaders", "snapshots sent", "reads", "commits"):
        assert total[what] >= seeds, f"hardly any {what}: {total}"
