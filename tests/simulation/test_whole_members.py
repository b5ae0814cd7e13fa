"""Simulates clusters of real members with all kinds of failures.

A failure names its seed, and ``make hunt NAME=sim REPLAY=<plan>/<seed>`` repeats it.
``make hunt NAME=sim SEEDS=<n>`` runs more.
"""

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace

import pytest
from kvtest.sim.plan import PLANS, SimPlan
from kvtest.sim.world import SimWorld

pytestmark = [pytest.mark.slow, pytest.mark.timeout(0)]
each_plan = pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS.keys())


def run(seed: int, plan: SimPlan) -> Counter[str]:
    world = SimWorld(seed, plan)
    world.run()
    print(f"seed {seed}: {dict(world.counts)}")
    return world.counts


def run_until_seen(missing: set[str], plan: SimPlan, seeds: int = 30) -> None:
    for seed in range(seeds):
        missing = missing - (+run(seed, plan)).keys()
        if not missing:
            return
    pytest.fail(f"these never happened: {missing}")


@each_plan
@pytest.mark.sample(12)
def test_clients_notice_no_failures_of_members(plan: SimPlan) -> None:
    # Each plan has a seed of its own. Otherwise all would have their faults at the same moments.
    counts = run(list(PLANS.values()).index(plan), plan)
    assert counts["acknowledged"], counts
    assert counts["calls checked"], counts


@pytest.mark.nightly
@each_plan
def test_every_plan_has_failures_and_requests(plan: SimPlan) -> None:
    """Without them, ``make hunt NAME=sim`` would prove nothing."""
    expected = {"acknowledged", "read", "renewed", "crash", "partition", "freeze", "leaders", "events"}
    if plan.log_entries <= 100:
        expected |= {"trim", "snapshot installed"}
    if plan.user_changes:
        expected |= {"users changed", "refused"}
    run_until_seen(expected, plan, seeds=8)


def test_the_cluster_makes_progress_after_broken_snapshots_and_backups() -> None:
    expected = {"silent sender", "stopped reader", "backup", "snapshot installed", "trim", "crash", "stopped"}
    run_until_seen(expected, PLANS["broken-streams"])


def test_doubts_about_a_leader_are_harmless_even_if_they_are_wrong() -> None:
    run_until_seen({"false suspicion", "leader given up"}, replace(PLANS["short-outages"], seconds=6.0))


def test_a_cluster_follows_its_source_and_takes_over() -> None:
    expected = {"passed on", "refill", "follower killed", "compared with the source", "switched"}
    run_until_seen(expected, PLANS["following"])


def test_the_usage_of_quotas_equals_a_recount() -> None:
    expected = {"recounted", "recounted in part", "over quota", "crash", "snapshot installed"}
    run_until_seen(expected, PLANS["quotas"])


def test_a_flood_is_refused_before_any_member_is_full_and_other_writes_go_on() -> None:
    run_until_seen({"memory full", "crash"}, PLANS["short-memory"])


@pytest.mark.parametrize("voters", [1, 3])
def test_reads_are_answered_during_a_committed_deletion(voters: int) -> None:
    plan = replace(PLANS["long-deletions"], voters=voters, seconds=5.0, conf_changes=0.0, reader_changes=0.0)
    assert any(run(seed, plan)["read during a command"] for seed in range(30))


def test_a_new_reader_with_a_full_disk_raises_no_alarm(monkeypatch) -> None:
    """With this seed, a reader's disk is nearly full before it has applied its own addition."""
    monkeypatch.setattr("kvnode.server.core.leader_probe.MAX_PROBING_TIMEOUT_MS", 0)  # no early elections
    assert run(90, PLANS["readers"])["acknowledged"]


def fingerprint() -> str:
    """Return the end of a run that has most kinds of acts. Any difference before it changes the times."""
    plan = replace(PLANS["broken-streams"], seconds=6.0, conf_changes=1.0, requests=20.0, jumps=0.5)
    world = SimWorld(1, plan)
    world.run()
    return f"{world.steps} {world.now_s} {world.rng.random()} {sorted(world.counts.items())}"


def test_a_seed_gives_the_same_run_in_another_process() -> None:
    """This fails if a member gets time or random numbers in a way that ``kvtest.sim.seams`` doesn't know."""
    environment = {"KVNODE_PURE": "1", "PYTHONHASHSEED": "1", "PYTHONPATH": os.pathsep.join(sys.path)}
    other = subprocess.run(
        [sys.executable, __file__], env=os.environ | environment, capture_output=True, text=True, check=False
    )
    assert other.stdout.strip() == fingerprint(), other.stderr


if __name__ == "__main__":
    print(fingerprint())
