"""Members that lose their disks in an outage, and start before the others. The messages' advice works."""

import shutil
from functools import partial

import pytest
from kvclient.sync import Client
from kvnode.server.errors import ExitCode
from kvtest.commands import run_kvctl
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly


def put(member: MemberProcess, count: int) -> None:
    with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        for number in range(count):
            client.put(f"k/{number}", "v")


def count_keys(member: MemberProcess) -> int:
    with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        return len(list(client.get_prefix("k/")))


def succeeds(member: MemberProcess, *command: str) -> bool:
    return run_kvctl([member.client_url], *command).code == 0


@pytest.mark.impatient
def test_an_emptied_member_that_starts_first_exits_and_can_be_added_again(cluster) -> None:
    trio: ClusterProcesses = cluster(3)
    leader, (emptied, lagging) = trio.leader(), trio.followers()
    lost_id = emptied.status().header.member_id
    assert count_keys(lagging) == 0
    lagging.kill()
    put(leader, 20)
    leader.kill()
    emptied.kill()
    shutil.rmtree(emptied.data_dir)
    emptied.start()
    emptied.wait_leaderless()
    lagging.start()
    assert emptied.wait_exit(DEADLINE_S) == ExitCode.LOST
    assert f"empty the directory, remove {lost_id:x}" in emptied.log_text
    leader.start()
    lagging.wait_serving()
    assert count_keys(lagging) == 20

    shutil.rmtree(emptied.data_dir)
    for command in (("remove", f"{lost_id:x}"), ("add", emptied.name, "--peer-urls", emptied.peer_url)):
        wait_until(partial(succeeds, leader, "member", *command), what=f"member {command[0]} succeeds")
    assert count_keys(lagging) == 20
    emptied.restart()
    assert count_keys(emptied) == 20


def test_the_last_member_with_data_stops_and_can_continue_alone(cluster) -> None:
    trio: ClusterProcesses = cluster(3)
    survivor, *emptied = trio
    put(survivor, 40)
    old_term = survivor.status().raftTerm
    for member in trio:
        member.kill()
    for member in emptied:
        shutil.rmtree(member.data_dir)
        member.start()

    def is_in_later_term() -> bool:
        """Otherwise the survivor could depose the new leader."""
        for member, other in (emptied, emptied[::-1]):
            succeeds(member, "move-leader", f"{other.status().header.member_id:x}")
        return emptied[0].status().raftTerm > old_term + 1

    for member in emptied:
        member.wait_serving()
    wait_until(is_in_later_term, what="the new cluster is in a later term")
    survivor.start()
    assert survivor.wait_exit(DEADLINE_S) == ExitCode.OTHER
    assert "this member has writes that the cluster lacks" in survivor.log_text

    for member in emptied:
        member.kill()
    survivor.command = (*survivor.command, "--force-new-cluster")
    survivor.restart()
    assert count_keys(survivor) == 40


def test_a_member_notices_a_new_cluster_with_the_same_terms(cluster) -> None:
    trio: ClusterProcesses = cluster(3)
    survivor, *emptied = trio
    put(survivor, 20)
    old_term = survivor.status().raftTerm
    for member in trio:
        member.kill()
    for member in emptied:
        shutil.rmtree(member.data_dir)
        member.start()
    for member in emptied:
        member.wait_serving()
    while emptied[0].status().raftTerm < old_term:  # usually both first elections end in the same term
        for member, other in (emptied, emptied[::-1]):
            succeeds(member, "move-leader", f"{other.status().header.member_id:x}")
    put(emptied[0], 60)
    survivor.start()
    assert survivor.wait_exit(DEADLINE_S) == ExitCode.OTHER
    assert "this member has writes that the cluster lacks" in survivor.log_text
