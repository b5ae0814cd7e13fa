"""The demo's step that depends on timing. ``.ci/run`` runs the whole demo."""

import asyncio
import runpy
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from kvclient.errors import KvClientError
from kvtest.documents import ROOT
from kvtest.processes import ClusterProcesses
from kvtest.waiting import wait_until


async def test_the_writer_of_the_demo_repeats_a_write_that_the_killed_leader_did_not_answer() -> None:
    client = AsyncMock(**{"txn.side_effect": [KvClientError("Stream removed"), None]})
    counter = runpy.run_path(str(ROOT / "docs/tools/demo.py"))["Counter"](client)
    await counter._write(1)
    first, second = client.txn.await_args_list
    assert first == second
    assert counter.stored == [1]


@pytest.mark.slow
@pytest.mark.impatient
@pytest.mark.costly
def test_the_demo_continues_if_the_leader_dies_during_a_write(tmp_path: Path) -> None:
    demo = runpy.run_path(str(ROOT / "docs/tools/demo.py"))
    with ClusterProcesses(tmp_path, 3) as cluster, pytest.MonkeyPatch.context() as patch:
        leader, follower = cluster.leader(), cluster.followers()[0]
        cluster.members.sort(key=lambda member: member is not leader)  # clients connect to the first
        term, kill = follower.status().raftTerm, leader.kill

        def kill_during_a_write() -> None:
            leader.pause()
            wait_until(lambda: follower.status().raftTerm > term, what="the others miss the leader")
            kill()

        patch.setattr(leader, "kill", kill_during_a_write)
        asyncio.run(demo["lose_the_leader"](cluster, ",".join(cluster.endpoints)))
