"""A backup reads from a follower."""

from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.changes.prefer_follower import spare_leader
from kvtools.changes.reader import current

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


async def test_calls_leave_the_leader_wherever_it_is_listed(tmp_path: Path) -> None:
    dead = f"http://127.0.0.1:{free_port()}"
    with ClusterProcesses(tmp_path, 2) as cluster:
        for endpoints in ([dead, *cluster.endpoints], [*reversed(cluster.endpoints), dead]):
            async with Client(endpoints, timeout_s=DEADLINE_S) as client:
                while True:  # until no election falls into the attempt
                    before = cluster.leader().status()
                    await spare_leader(client, timeout_s=DEADLINE_S)
                    header = await current(client)
                    if before.leader == before.header.member_id and header.raft_term == before.raftTerm:
                        break
                assert header.member_id != before.leader
