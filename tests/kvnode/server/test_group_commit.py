"""The leader collects the writes of several clients for one fsync, and never holds up a lone client."""

import heapq
import itertools
import random
import statistics

import pytest
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.raft.messages import Propose
from kvnode.server.core.group_commit import FULL_WRITES, INTERVAL_S, MIN_WRITES, GroupCommit

COMMIT_S = 0.001
TICK_S = 0.0001
COMMAND = encode_command(CommandKind.PUT, 1, b"payload")


def one_second(*, clients=0, arrivals=(), is_forwarded=False):
    """Return the number of batches, and how long each write has waited for its batch.

    Each client sends its next write soon after an answer. ``arrivals`` are the times of other writes.
    """
    group, chance = GroupCommit(), random.Random(1)
    coming = sorted([(at_s, False) for at_s in arrivals] + [(0.0, True)] * clients)
    queued, committed_at, waits = [], [], []
    for now_s in (tick * TICK_S for tick in range(round(1 / TICK_S))):
        new = []
        while coming and coming[0][0] <= now_s:
            new.append((now_s, heapq.heappop(coming)[1]))
        queued += new
        if is_forwarded and new:
            group.hold(Propose(2, 1, 1, (COMMAND * len(new),)))
        local = 0 if is_forwarded else len(queued)
        commit_index = len(committed_at) - sum(at_s > now_s for at_s in committed_at[-20:])
        if queued and not group.should_wait(local, commit_index, now_s):
            committed_at.append(now_s + COMMIT_S)
            group.started(local, len(committed_at), now_s)
            for since_s, is_client in queued:
                waits.append(now_s - since_s)
                if is_client:
                    heapq.heappush(coming, (now_s + COMMIT_S + chance.uniform(0, 0.0005), True))
            queued = []
    return len(committed_at), waits


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_independent_writes_share_batches(is_forwarded):
    chance = random.Random(1)
    arrivals = list(itertools.accumulate(chance.expovariate(1500) for _ in range(1400)))
    batches, waits = one_second(arrivals=arrivals, is_forwarded=is_forwarded)
    assert len(waits) == len(arrivals)
    assert batches < len(arrivals) / 4
    assert max(waits) <= INTERVAL_S + TICK_S


@pytest.mark.parametrize("clients", range(1, MIN_WRITES))
def test_few_clients_never_wait(clients):
    assert max(one_second(clients=clients)[1]) == 0


def test_a_lone_client_does_not_wait_for_occasional_writers():
    assert max(one_second(clients=1, arrivals=[number / 50 for number in range(50)])[1]) == 0


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize("clients", [MIN_WRITES, 10, FULL_WRITES, 100])
def test_clients_that_await_their_answers_wait_only_for_each_other(clients, is_forwarded):
    _, waits = one_second(clients=clients, is_forwarded=is_forwarded)
    assert statistics.mean(waits) < COMMIT_S / 2


def test_after_a_burst_only_one_write_waits_in_vain():
    _, waits = one_second(clients=1, arrivals=[0.5] * 10)
    assert sum(wait_s > 2 * COMMIT_S for wait_s in waits) == 1


def test_a_lone_client_that_mixes_parallel_and_single_writes_seldom_waits():
    group, now_s, waited_s = GroupCommit(), 0.0, 0.0
    for commit_index, writes in enumerate([MIN_WRITES, 1] * 200):
        if group.should_wait(writes, commit_index, now_s):
            waited_s += group.due_s - now_s
            now_s = group.due_s
        group.started(writes, commit_index + 1, now_s)
        now_s += COMMIT_S
    assert waited_s < now_s / 10


def test_a_malformed_proposal_is_held_like_any_other():
    group, message = GroupCommit(), Propose(2, 1, 1, (b"\1", COMMAND[:-1], b"\xff" * 100))
    group.hold(message)
    assert not group.should_wait(0, 0, 0.0)
    assert group.forwarded == [message]
