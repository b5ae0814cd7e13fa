"""Members of one cluster that differ: in their election timeouts, peer URLs or code."""

import asyncio
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from kvclient.aio import Client
from kvtest.ports import free_port
from kvtest.processes import command_after
from kvtest.waiting import DEADLINE_S, until, wait_until


def id_of(member):
    return member.status().header.member_id


def wait_connected(members):
    def all_connected():
        pattern = r"^etcd_network_active_peers\{.*\} 1"
        pages = [member.http_get("/metrics")[1] for member in members]
        return all(len(re.findall(pattern, page, re.MULTILINE)) == len(members) - 1 for page in pages)

    wait_until(all_connected, what="all members are connected")


@pytest.mark.parametrize("is_killed", [True, pytest.param(False, marks=pytest.mark.costly)])
def test_a_member_with_a_long_election_timeout_does_not_succeed_the_leader(cluster, is_killed):
    trio = cluster(3, election_timeout="10000")
    # Survivors campaign from the lowest ID, and a leader that stops chooses the highest.
    leader, (far, near) = trio.leader(), sorted(trio.followers(), key=id_of, reverse=not is_killed)
    far.flags["election-timeout"] = "20001"
    far.restart()
    wait_connected(trio)
    wait_until(lambda: len({each.status().raftIndex for each in trio}) == 1, what="the logs are equal")
    leader.kill() if is_killed else leader.terminate()
    assert trio.leader() is near


@pytest.mark.costly
def test_a_member_with_a_long_election_timeout_is_not_the_first_leader(cluster):
    trio = cluster(3, is_started=False, election_timeout="10000")
    far = min(trio, key=lambda member: member.peer_url)
    far.flags["election-timeout"] = "20001"
    trio.start()
    assert trio.leader() is not far


async def test_a_member_that_has_moved_names_the_command_that_brings_it_back(cluster):
    trio = cluster(3, strict_reconfig_check="false")
    leader, moved = trio.leader(), trio.followers()[0]
    old, new = moved.peer_url, f"http://127.0.0.1:{free_port()}"
    moved.kill()
    moved.flags |= {"listen-peer-urls": new, "initial-advertise-peer-urls": new}
    moved.start()
    await until(lambda: "member update" in moved.log_text)
    line = next(line for line in moved.log_text.splitlines() if "member update" in line)
    assert f"advertises {new} " in line
    assert f"know it as {old}." in line
    assert not moved.passes("/readyz")

    arguments = shlex.split(re.search("`kvctl (.*)`", line)[1])
    kvctl = [
        sys.executable,
        "-c",
        "from kvtools.ctl import main; main()",
        f"--endpoints={leader.client_url}",
        *arguments,
    ]
    await asyncio.to_thread(subprocess.run, kvctl, check=True)
    await asyncio.to_thread(moved.wait_ready)


BROKEN_PUT = """
import os
os.environ["KVNODE_PURE"] = "1"
from kvnode.mvcc.store import Store
put = Store.put
Store.put = lambda store, key, *rest: 1 / 0 if key == b"bad" else put(store, key, *rest)
"""


def skipped_by(member):
    return float(re.search(r"^kvnode_commands_skipped_total (\S+)", member.http_get("/metrics")[1], re.M)[1])


@pytest.mark.costly
async def test_a_member_reports_a_command_that_only_it_skips_until_a_person_clears_that(cluster):
    trio = cluster(3, is_started=False)
    broken, healthy = trio[2], trio[0]
    broken.command = command_after(BROKEN_PUT)
    trio.start()
    async with Client(healthy.client_url, timeout_s=DEADLINE_S) as client:
        await client.put("bad", "1")
        await client.put("good", "1")
    async with Client(broken.client_url, timeout_s=DEADLINE_S) as client:
        assert await client.get("good") is not None
        assert await client.get("bad") is None
    assert (skipped_by(broken), skipped_by(healthy)) == (1, 0)
    assert "skipped a command of entry" in broken.log_text

    broken.kill()
    broken.command = healthy.command
    broken.start()
    broken.wait_ready()
    assert skipped_by(broken) == 1
    Path(re.search(r"and then delete ([^\s\"]+)", broken.log_text)[1]).unlink()
    await until(lambda: skipped_by(broken) == 0)
