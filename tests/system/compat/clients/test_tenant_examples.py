"""The examples for Go, Java and Node, on a plain member and as tenants."""

import asyncio
import os
import subprocess
import time

import pytest
from kvclient.sync import Client
from kvtest.compat.examples import build_examples
from kvtest.compat.probes import build_probes
from kvtest.members.relayed import relayed
from kvtest.one_address import OneAddress
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.teams import PREFIX, shared_cluster
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.timeout(600)

LANGUAGES = ("go", "java", "node")
REREAD_S = 60
LOCK_TTL_S = 60


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    return build_examples(tmp_path_factory.mktemp("examples"))


class Copies:
    """One process for each language."""

    def __init__(self, commands, folder, variables):
        self.logs, self.processes = {name: folder / name for name in commands}, {}
        for name, command in commands.items():
            with self.logs[name].open("w") as file:
                self.processes[name] = subprocess.Popen(
                    command, env=os.environ | variables, stdout=file, stderr=file
                )

    def printed(self, line):
        return {name for name, log in self.logs.items() if line in log.read_text()}

    def exited(self):
        return {name for name, process in self.processes.items() if process.poll() is not None}

    def wait_for(self, line):
        wait_until(lambda: self.exited() or self.printed(line) == set(self.logs), line)
        assert not self.exited()

    def stop(self):
        for name, process in self.processes.items():
            process.kill()
            process.wait()
            print(f"--- {name}\n{self.logs[name].read_text()[-2500:]}")


class LosesOneAnswer(OneAddress):
    """Closes the first connection that carries ``key``, once the member has stored it."""

    def __init__(self, member, kv, key):
        self._kv, self._key, self._is_sent, self.has_lost = kv, key, False, False
        super().__init__(member)

    def passes(self, data, *, is_answer):
        self._is_sent |= self._key.encode() in data
        if is_answer and self._is_sent and not self.has_lost:
            self.has_lost = True
            wait_until(lambda: self._kv.count_prefix(self._key))
            return False
        return True


class CutsTwice(OneAddress):
    """Closes a connection in the middle of the event for ``key``: when it happens, and when it is resent."""

    chunk_bytes = 1

    def __init__(self, member, key):
        self._key, self._answers, self.cuts = key.encode(), bytearray(), 0
        super().__init__(member)

    def passes(self, data, *, is_answer):
        if is_answer and self.cuts < 2:
            self._answers += data
            if self._answers.endswith(self._key):
                self.cuts += 1
                return False
        return True


@pytest.fixture(scope="module")
def probes(tmp_path_factory):
    return build_probes(tmp_path_factory.mktemp("probes"))


@pytest.fixture
def start(commands, tmp_path_factory, request):
    """Start the programs, and wait until all have printed a line."""

    def start(variables, line="locked\n", commands=commands):
        copies = Copies(commands, tmp_path_factory.mktemp("logs"), variables)
        request.addfinalizer(copies.stop)
        copies.wait_for(line)
        return copies

    return start


@pytest.mark.parametrize("form", ["http://127.0.0.1:{port}", "localhost:{closed},127.0.0.1:{port}"])
def test_they_take_the_variables_of_our_client(start, tmp_path, form):
    (tmp_path / "endpoints").write_text(f"https://localhost:{free_port()}")  # another cluster's Secret
    with ClusterProcesses(tmp_path) as (member,), Client(member.client_url, prefix=PREFIX) as kv:
        endpoints = form.format(port=member.port, closed=free_port())
        copies = start(
            {"KVCTL_ENDPOINTS": endpoints, "KVCLUSTER_PREFIX": PREFIX, "KVCLUSTER_CREDENTIALS": str(tmp_path)}
        )
        kv.put("settings/a", "1")
        copies.wait_for("\nsettings/a = 1\n")
        assert kv.count_prefix("locks/") == 3


def test_a_holder_that_is_cut_off_exits_before_another_gets_the_lock(start, tmp_path):
    with ClusterProcesses(tmp_path) as (member,), OneAddress(member) as service:
        holders = start({"KVCTL_ENDPOINTS": service.url})
        standbys = start({"KVCTL_ENDPOINTS": member.client_url}, line="")
        service.passes = lambda *_, **__: False

        def have_taken_over():
            new_holders = standbys.printed("locked\n")
            assert new_holders <= holders.exited()
            return len(new_holders) == 3

        wait_until(have_taken_over)


def test_holders_and_standbys_survive_rollouts_after_a_quiet_time(start, tmp_path):
    flags = {"watch-progress-notify-interval": "1s"}
    with ClusterProcesses(tmp_path, flags=flags) as (member,), Client(member.client_url) as kv:
        variables = {"KVCTL_ENDPOINTS": member.client_url}
        holders, standbys = start(variables), start(variables, line="")
        # Six programs watch their settings. Go's standby and, for Java's, the Lock service watch the holder.
        wait_until(lambda: "mvcc_watcher_total 8" in member.http_get("/metrics")[1], "all watches are open")
        for number in range(4):  # jetcd itself tries three times
            wait_until(lambda: kv.count_prefix("locks/") == 5, "Go and Java wait")
            member.post("/v3/kv/compaction", {"revision": max(kv.put("others", "x") for _ in range(3))})
            time.sleep(6)  # As in production.yaml, the history lasts six intervals of progress.
            member.restart(is_clean=True)
            kv.get("others")  # unlike a write, this is repeated if it meets a closed connection
            kv.put("settings/a", str(number))
            for copies in holders, standbys:
                copies.wait_for(f"settings/a = {number}\n")
        assert not standbys.printed("locked\n")
        for language in LANGUAGES:
            held = min(kv.get_prefix(f"locks/{language}"), key=lambda pair: pair.create_revision)
            member.post("/v3/lease/revoke", {"ID": str(held.lease_id)})
        standbys.wait_for("locked\n")
        wait_until(lambda: len(holders.exited()) == 3)


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_lost_answer_repeats_no_write_and_blocks_no_lock(start, commands, probes, tmp_path, language):
    with ClusterProcesses(tmp_path) as (member,), Client(member.client_url) as kv:
        with LosesOneAnswer(member, kv, "locks/") as service:
            start({"KVCTL_ENDPOINTS": service.url}, commands={language: commands[language]})
            assert service.has_lost
        with LosesOneAnswer(member, kv, "puts/0/2") as service:
            sender = [*probes[language], "send", "puts/", "100", "any"]
            copies = start({"KVCTL_ENDPOINTS": service.url}, "ok 9\n", {language: sender})
            assert not copies.printed("ok 2\n")
            assert kv.get("puts/0/2").version == 1


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_watch_that_is_cut_while_it_resumes_misses_nothing(start, commands, tmp_path, language):
    with (
        ClusterProcesses(tmp_path) as (member,),
        Client(member.client_url) as kv,
        CutsTwice(member, "settings/a") as service,
    ):
        copies = start({"KVCTL_ENDPOINTS": service.url}, commands={language: commands[language]})
        kv.put("settings/a", "1")
        kv.put("others", "x")
        wait_until(lambda: service.cuts == 2)
        kv.put("settings/b", "2")
        copies.wait_for("settings/b = 2\n")
        assert copies.logs[language].read_text().count("settings/a = 1\n") == 1


def test_tenants_keep_watch_and_lock_through_a_renewal_and_a_rollout(start, tmp_path):
    with (
        shared_cluster(tmp_path, 3) as team,
        Client(team.cluster.endpoints, tls=team.root_tls, prefix=PREFIX, timeout_s=DEADLINE_S) as kv,
    ):
        copies = start(team.variables)
        locks = kv.get_prefix("locks/")
        team.renew_certificate()
        time.sleep(REREAD_S + 1)
        team.refuse_old_certificate()
        team.roll()
        kv.get("settings/a")  # unlike a write, this is repeated if it meets a closed connection
        kv.put("settings/a", "1")
        copies.wait_for("\nsettings/a = 1\n")
        assert (len(locks), kv.get_prefix("locks/")) == (3, locks)


async def test_they_keep_watch_and_lock_when_their_member_falls_sick(start, tmp_path):
    async with relayed(tmp_path) as trio:
        with OneAddress(trio.sick) as service, Client(trio.leader.client_url, timeout_s=DEADLINE_S) as kv:
            copies = await asyncio.to_thread(start, {"KVCTL_ENDPOINTS": service.url})
            locks = await asyncio.to_thread(kv.get_prefix, "locks/")
            service.next_port = lambda: trio.other.port  # the operator takes the pod out of the Service
            trio.mute(trio.sick)
            cut_s = time.time()
            await asyncio.to_thread(
                wait_until, lambda: "disconnecting clients" in trio.sick.log_text, "aside"
            )
            await asyncio.to_thread(kv.put, "settings/a", "1")
            await asyncio.to_thread(copies.wait_for, "\nsettings/a = 1\n")
            for name, log in copies.logs.items():
                print(f"{name}'s watch works {log.stat().st_mtime - cut_s:.0f} s after the cut")
            await asyncio.sleep(LOCK_TTL_S + 5)  # A lock that is no longer renewed lasts this long.
            assert await asyncio.to_thread(kv.get_prefix, "locks/") == locks
