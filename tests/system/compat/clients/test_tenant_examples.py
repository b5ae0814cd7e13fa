"""The examples for Go, Java and Node, on a plain member and as tenants."""

import asyncio
import os
import subprocess
import time

import pytest
from kvclient.sync import Client
from kvtest.compat.examples import build_examples
from kvtest.members.relayed import relayed
from kvtest.one_address import OneAddress
from kvtest.processes import ClusterProcesses
from kvtest.teams import PREFIX, shared_cluster
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.timeout(600)

JAVA_REREADS_S = 60
LOCK_TTL_S = 60


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    return build_examples(tmp_path_factory.mktemp("examples"))


@pytest.fixture
def start(commands, tmp_path):
    """Start the programs.  Returns a function that waits until all have printed a line."""
    processes = {}

    def wait_for(line):
        wait_until(
            lambda: (
                any(each.poll() for each in processes.values())
                or all(line in log.read_text() for log in processes)
            ),
            line,
        )
        assert [log.name for log, each in processes.items() if each.poll() is not None] == []

    def start(variables):
        for name, command in commands.items():
            with (log := tmp_path / name).open("w") as file:
                processes[log] = subprocess.Popen(
                    command, env=os.environ | variables, stdout=file, stderr=file
                )
        wait_for("locked\n")
        return wait_for

    yield start
    for log, process in processes.items():
        process.kill()
        process.wait()
        print(f"--- {log.name}\n{log.read_text()[-2500:]}")


def test_they_run_without_a_secret(start, tmp_path):
    with ClusterProcesses(tmp_path) as cluster, Client(cluster.endpoints) as kv:
        wait_for = start({"KVCTL_ENDPOINTS": cluster.endpoints[0]})
        kv.put("settings/a", "1")
        wait_for("\nsettings/a = 1\n")
        assert kv.count_prefix("locks/") == 3


def test_tenants_keep_watch_and_lock_through_a_renewal_and_a_rollout(start, tmp_path):
    with (
        shared_cluster(tmp_path, 3) as team,
        Client(team.cluster.endpoints, tls=team.root_tls, prefix=PREFIX, timeout_s=DEADLINE_S) as kv,
    ):
        wait_for = start(team.variables)
        locks = kv.get_prefix("locks/")
        team.renew_certificate()
        time.sleep(JAVA_REREADS_S + 1)
        team.refuse_old_certificate()
        team.roll()
        kv.get("settings/a")  # unlike a write, this is repeated if it meets a closed connection
        kv.put("settings/a", "1")
        wait_for("\nsettings/a = 1\n")
        assert (len(locks), kv.get_prefix("locks/")) == (3, locks)


async def test_they_keep_watch_and_lock_when_their_member_falls_sick(start, commands, tmp_path):
    async with relayed(tmp_path) as trio:
        with OneAddress(trio.sick) as service, Client(trio.leader.client_url, timeout_s=DEADLINE_S) as kv:
            wait_for = await asyncio.to_thread(start, {"KVCTL_ENDPOINTS": service.url})
            locks = await asyncio.to_thread(kv.get_prefix, "locks/")
            service.next_port = lambda: trio.other.port  # the operator takes the pod out of the Service
            trio.mute(trio.sick)
            cut_s = time.time()
            await asyncio.to_thread(wait_until, lambda: "sending clients away" in trio.sick.log_text, "aside")
            await asyncio.to_thread(kv.put, "settings/a", "1")
            await asyncio.to_thread(wait_for, "\nsettings/a = 1\n")
            for name in commands:
                print(f"{name}'s watch works {(tmp_path / name).stat().st_mtime - cut_s:.0f} s after the cut")
            await asyncio.sleep(LOCK_TTL_S + 5)  # A lock that is no longer renewed lasts this long.
            assert await asyncio.to_thread(kv.get_prefix, "locks/") == locks
