"""Hashes of the whole state, which any client may request."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from kvnode.base.scheduler import MIN_S
from kvnode.mvcc.hashing import RevisionHash
from kvnode.server.core import state as state_module
from kvnode.server.core.state import State
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvtest.members.local_member import local_config
from kvtest.members.scheduling import count_time_by
from kvtest.members.state_machine import StateMachine


@pytest.mark.sources
async def test_many_hashes_together_read_only_a_few_slices_in_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a slice of each in every turn, 100 hashes would delay heartbeats by 0.5 s."""
    slices = 0

    class Counted(RevisionHash):
        def _hashed_key(self, db_key, record):
            nonlocal slices
            slices += 0.1
            return super()._hashed_key(db_key, record)

        def steps(self):
            return super().steps(10)

    monkeypatch.setattr(state_module, "RevisionHash", Counted)
    # By this clock, a slice takes a tenth of a turn.
    count_time_by(lambda: slices * MIN_S / 10)
    machine = StateMachine()
    for number in range(200):
        machine.put(b"%d" % number)
    replica: Any = SimpleNamespace(applier=machine.applier)
    tokens: Any = None
    state = State(local_config(), 1, replica, tokens, MemberStats(), MemoryBudget(2**27))
    hashes = asyncio.gather(*(state.hash_kv(0) for _ in range(50)))
    most = 0
    while not hashes.done():
        before = slices
        await asyncio.sleep(0)
        most = max(most, slices - before)
    assert len(set(await hashes)) == 1
    assert slices >= 50 * 20
    assert most <= 25
    state.thread.close()


@pytest.mark.sources
async def test_a_compaction_before_the_first_step_does_not_change_a_hash() -> None:
    """Members with the same compact revision and different hashes would raise the CORRUPT alarm."""
    machine = StateMachine()
    for _ in range(5):
        machine.put(b"k")
    expected = (machine.hash(), -1, machine.revision)
    replica: Any = SimpleNamespace(applier=machine.applier)
    tokens: Any = None
    state = State(local_config(), 1, replica, tokens, MemberStats(), MemoryBudget(2**27))
    hashing = asyncio.create_task(state.hash_kv(0))
    asyncio.get_running_loop().call_soon(machine.compact, machine.revision)
    found = await hashing
    state.thread.close()
    assert machine.applier.store.compacted_revision == machine.revision
    assert found == expected
