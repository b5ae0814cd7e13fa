"""Members of different versions in one cluster. Here, a compaction stands for a new kind of command."""

import asyncio
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from kvclient import KvClientError
from kvclient.aio import Client
from kvnode import __version__
from kvoperator.clients.member import MemberClient
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.released.checkouts import RELEASE_0_10, released_kvnode
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

#: A later version, whose level rises only when a command needs it. Compiled modules would keep their level.
NEW = (
    "env",
    "KVNODE_PURE=1",
    sys.executable,
    "-c",
    """
import os
from kvnode.apply import commands, levels
levels.FEATURE_LEVEL = levels.USUAL_LEVEL = 4
from kvnode.cli import main
levels.COMMAND_LEVELS[commands.CommandKind.COMPACT] = 3
levels.COMMAND_LEVELS[commands.CommandKind.LEASE_REVOKE_MANY] = 3
os.environ["ETCD_FEATURE_LEVEL_DELAY"] = "0s"
os.environ["ETCD_MAX_FEATURE_LEVEL"] = "3"
raise SystemExit(main())
""",
)


def level_of(member: MemberProcess) -> int:
    return int(float(member.http_get("/metrics")[1].split("\nkvnode_cluster_feature_level ")[1].split()[0]))


async def compact(member: MemberProcess) -> str:
    """Return the error, or "done"."""
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        try:
            await client.put("key", "value")
            await client.compact((await client.range("key")).header.revision)
        except KvClientError as error:
            return str(error)
    return "done"


def wait_for_answer(member: MemberProcess, text: str) -> None:
    """Members connect to a restarted one within half a second. Until then it counts as not connected."""
    wait_until(lambda: text in asyncio.run(compact(member)), what=f"a compaction is answered with {text!r}")


def run_as(member: MemberProcess, command: tuple[str, ...]) -> None:
    member.command = command
    member.restart(is_clean=True)


@pytest.mark.outside
def test_a_new_command_is_refused_until_all_members_are_upgraded(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path
) -> None:
    old = released_kvnode(RELEASE_0_10, tmp_path)
    trio = cluster(3, command=old)
    first, second, third = trio

    run_as(first, NEW)
    run_as(second, NEW)
    wait_for_answer(first, "needs feature level 3, but member m3 has level 2; upgrade it first")
    third.terminate()
    wait_for_answer(first, "member m3 is not connected")

    run_as(third, NEW)
    assert [level_of(member) for member in trio] == [2, 2, 2]
    run_as(third, old)
    run_as(third, NEW)
    wait_for_answer(first, "done")
    wait_until(lambda: [level_of(member) for member in trio] == [3, 3, 3], what="all have the level")
    wait_until(lambda: len({member.hash_kv().compact_revision for member in trio}) == 1, what="all compacted")

    third.terminate()
    third.command = old
    third.start()
    assert third.wait_exit() == 1
    assert "the cluster has feature level 3" in third.log_tail
    run_as(third, NEW)
    assert level_of(third) == 3


def test_the_level_rises_only_after_all_members_have_run_for_a_while(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    pair = cluster(2, command=(*NEW, "--feature-level-delay=1h"))
    wait_for_answer(pair[0], "all members must first run for 3600 s")
    assert level_of(pair[0]) == 0
    run_as(pair[0], (*NEW, "--feature-level-delay=1s"))
    wait_for_answer(pair[0], "done")


async def test_a_command_of_the_leader_raises_the_level_too(cluster: Callable[..., ClusterProcesses]) -> None:
    (member,) = cluster(1, command=NEW)
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        await client.lease.grant(1)
    wait_until(lambda: level_of(member) == 3, what="the lease's expiry has raised the level")
    assert await MemberClient().release(member.client_url) == (__version__, 3)


@pytest.mark.outside
async def test_an_old_member_that_joins_later_gets_no_entries(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path
) -> None:
    members = cluster(1, command=NEW)
    leader = members[0]
    assert await compact(leader) == "done"
    late = members.new_member()
    late.command = released_kvnode(RELEASE_0_10, tmp_path)
    async with Client(leader.client_url, timeout_s=DEADLINE_S) as client:
        await client.cluster.add_member([late.peer_url], is_learner=True)
    late.start()
    wait_until(lambda: "gets no messages: it has feature level 2" in leader.log_text, what="a warning")
    assert await compact(leader) == "done"
    late.wait_leaderless()

    late.kill()
    late.command = NEW
    late.start()
    late.wait_listening()
    wait_until(lambda: late.status().header.revision == leader.status().header.revision, what="it catches up")
