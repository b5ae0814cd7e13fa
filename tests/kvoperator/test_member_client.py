"""The operator's client, with real members."""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest
from kvclient import TlsConfig
from kvclient._services.client import Client
from kvclient.tokens import Credentials
from kvoperator.clients import member as member_client
from kvoperator.clients.member import MemberClient
from kvoperator.errors import MemberError, MemberNotReadyError, MemberRefusedError
from kvoperator.model.observed import MemberId
from kvtest.certificates import TestAuthority
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("members"), 3) as processes:
        yield processes


T = TypeVar("T")


async def eventually(call: Callable[[], Awaitable[T]], *, unless: type[MemberError]) -> T:
    """Repeat a call while it raises ``unless``. Return its result."""
    give_up_at = time.monotonic() + 30
    while True:
        try:
            return await call()
        except unless:
            assert time.monotonic() < give_up_at
            await asyncio.sleep(0.1)


@pytest.fixture
def endpoints(cluster: ClusterProcesses) -> dict[int, str]:
    return dict(enumerate(cluster.endpoints[:3]))


async def test_every_member_is_healthy_and_agrees(endpoints: dict[int, str]) -> None:
    report = await MemberClient().observe(endpoints)
    assert report.membership is not None
    assert len(report.membership.voters) == 3
    assert all(member.has_started for member in report.membership.members)
    assert sorted(report.statuses) == [0, 1, 2]
    statuses = report.statuses.values()
    assert {status.cluster_id for status in statuses} == {report.membership.cluster_id}
    assert len({(status.leader_id, status.term) for status in statuses}) == 1
    assert all(status.is_linearizable and not status.is_learner for status in statuses)
    assert {status.member_id for status in statuses} == {one.id for one in report.membership.members}


async def test_a_member_that_does_not_answer_is_missing_from_the_report(endpoints: dict[int, str]) -> None:
    report = await MemberClient().observe({**endpoints, 3: f"http://127.0.0.1:{free_port()}"})
    assert sorted(report.statuses) == [0, 1, 2]
    assert report.membership is not None


async def test_another_cluster_at_one_address_is_not_believed(
    endpoints: dict[int, str], tmp_path: Path
) -> None:
    client = MemberClient()
    own = (await client.observe(endpoints)).statuses[0].cluster_id
    with ClusterProcesses(tmp_path, 1) as other:
        mixed = {**endpoints, 0: other.endpoints[0]}
        foreign = (await client.observe({0: mixed[0]}, own)).membership
        assert foreign is not None  # alone, it is reported, so that the status can name the mismatch
        for asked, recorded in (mixed, own), (mixed, None), ({0: mixed[0], 1: mixed[1]}, own):
            report = await client.observe(asked, recorded)
            assert report.membership is not None
            assert report.membership.cluster_id == own
            assert report.statuses.keys() == asked.keys() - {0}
            assert (report.foreign_ids, report.ailments) == ({0: foreign.cluster_id}, {})


@pytest.mark.parametrize("foreign_password", [None, "other", "secret"])
async def test_a_login_at_another_cluster_does_not_hide_the_recorded_one(
    tmp_path: Path, foreign_password: str | None
) -> None:
    async def protect(endpoint: str, password: str) -> None:
        async with Client([endpoint]) as client:
            await client.auth.add_user("root", password)
            await client.auth.grant_role("root", "root")
            await client.auth.enable()

    flags = {"bcrypt-cost": "4"}
    for name in "ab":
        (tmp_path / name).mkdir()
    with (
        ClusterProcesses(tmp_path / "a", 1, flags=flags) as other,
        ClusterProcesses(tmp_path / "b", 1, flags=flags) as ours,
    ):
        own = (await MemberClient().observe({0: ours.endpoints[0]})).statuses[0].cluster_id
        await protect(ours.endpoints[0], "secret")
        if foreign_password:
            await protect(other.endpoints[0], foreign_password)
        client = MemberClient(credentials=Credentials("root", "secret"))
        for _ in range(2):  # the second time, it has tokens
            report = await client.observe({0: other.endpoints[0], 1: ours.endpoints[0]}, own)
            assert report.membership is not None
            assert (report.membership.cluster_id, list(report.statuses)) == (own, [1])


async def test_without_any_answer_the_report_is_empty() -> None:
    report = await MemberClient().observe({0: f"http://127.0.0.1:{free_port()}"})
    assert report.membership is None
    assert (report.statuses, report.unresolved) == ({}, set())


async def test_the_report_names_the_members_that_dns_does_not_know(monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo

    def resolve(host, *args, **options):
        if host == "localhost":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return real(host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    port = free_port()
    report = await MemberClient().observe({0: f"http://127.0.0.1:{port}", 2: f"http://localhost:{port}"})
    assert report.unresolved == {2}


async def test_a_member_that_waits_to_be_added_does_not_delay_the_report(
    cluster: ClusterProcesses, endpoints: dict[int, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    # The new member accepts connections but serves no gRPC. These timeouts are longer than the test's own.
    monkeypatch.setattr(member_client, "_READ_TIMEOUT_S", 3600.0)
    monkeypatch.setattr(member_client, "_DIAL_TIMEOUT_S", 3600.0)
    newcomer = cluster.new_member()
    newcomer.start()
    await asyncio.to_thread(newcomer.wait_listening)
    report = await MemberClient().observe({**endpoints, 3: newcomer.client_url})
    assert sorted(report.statuses) == [0, 1, 2]
    newcomer.kill()


async def test_a_new_member_that_reaches_no_other_says_why(tmp_path: Path) -> None:
    other = f"http://127.0.0.1:{free_port()}"
    lonely = MemberProcess("lonely", tmp_path)
    lonely.flags |= {
        "initial-cluster": f"other={other},lonely={lonely.peer_url}",
        "initial-cluster-state": "existing",
    }
    lonely.start()
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not (ailments := (await MemberClient().observe({1: lonely.client_url})).ailments):
                await asyncio.sleep(0.1)
    finally:
        lonely.kill()
    assert ailments[1].why.startswith(f"lonely can't reach any other member; {other}: ")


async def test_leadership_moves_to_the_chosen_member(endpoints: dict[int, str]) -> None:
    client = MemberClient()
    report = await client.observe(endpoints)
    leader = report.statuses[0].leader_id
    target = next(status.member_id for status in report.statuses.values() if status.member_id != leader)
    await client.move_leader(list(endpoints.values()), target)
    report = await client.observe(endpoints)
    assert report.statuses[0].leader_id == target


async def test_a_learner_is_added_promoted_and_removed(
    cluster: ClusterProcesses, endpoints: dict[int, str]
) -> None:
    client = MemberClient()
    urls = list(endpoints.values())
    member = cluster.new_member()
    member_id = await eventually(lambda: client.add_learner(urls, member.peer_url), unless=MemberRefusedError)
    report = await client.observe(endpoints)
    assert report.membership is not None
    (learner,) = report.membership.learners
    assert (learner.id, learner.peer_urls, learner.has_started) == (member_id, (member.peer_url,), False)
    with pytest.raises(MemberError):
        await client.add_learner(urls, member.peer_url)
    with pytest.raises(MemberNotReadyError):
        await client.promote(urls, member_id)
    for url in ("http://elsewhere:2380", member.peer_url):
        await client.update(urls, member_id, url)
        report = await client.observe(endpoints)
        assert report.membership is not None
        assert report.membership.learners[0].peer_urls == (url,)
    member.start()
    await eventually(lambda: client.promote(urls, member_id), unless=MemberNotReadyError)
    report = await client.observe({**endpoints, 3: member.client_url})
    assert report.membership is not None
    assert len(report.membership.voters) == 4
    await eventually(lambda: client.remove(urls, member_id), unless=MemberRefusedError)
    # An operator that crashed after the removal repeats it.
    await client.remove(urls, member_id)
    with pytest.raises(MemberError):
        await client.promote(urls, MemberId(12345))
    member.kill()


async def test_without_a_quorum_there_is_no_member_list(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2) as pair:
        pair[1].kill()
        report = await MemberClient().observe({0: pair[0].client_url})
        assert report.membership is None
        assert not report.statuses[0].is_linearizable
        # After a restart without a leader, it serves no clients but still reports its applied index.
        pair[0].kill()
        pair[0].start()
        await asyncio.to_thread(pair[0].wait_leaderless)
        again = (await MemberClient().observe({0: pair[0].client_url})).statuses[0]
        assert (again.member_id, again.leader_id) == (report.statuses[0].member_id, None)
        assert again.applied_index >= report.statuses[0].applied_index > 0
        assert not again.is_linearizable


async def test_with_authentication_the_certificate_gets_the_status_without_a_quorum(tmp_path: Path) -> None:
    folder = tmp_path / "tls"
    files = TestAuthority(folder).issue("root")
    (folder / "tls.crt").symlink_to(files.cert_file)
    (folder / "tls.key").symlink_to(files.key_file)
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
    with ClusterProcesses(tmp_path, 2, tls=files) as pair:
        async with Client(pair.endpoints, tls=tls, timeout_s=DEADLINE_S) as client:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        pair[1].kill()
        operator = MemberClient(folder, Credentials("root", "secret"))
        async with asyncio.timeout(DEADLINE_S):
            status = None
            while status is None or status.leader_id is not None:
                status = (await operator.observe({0: pair[0].client_url})).statuses.get(0)
        assert status.applied_index > 0


async def test_members_with_authentication_answer_only_with_the_right_credentials(
    tmp_path: Path,
) -> None:
    with ClusterProcesses(tmp_path, 1) as processes:
        endpoints = {0: processes.endpoints[0]}
        async with Client(processes.endpoints) as client:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        report = await MemberClient().observe(endpoints)
        assert report.membership is None
        assert "spec.auth.secretName" in report.problem
        wrong = await MemberClient(credentials=Credentials("root", "wrong")).observe(endpoints)
        assert "invalid user ID or password" in wrong.problem
        report = await MemberClient(credentials=Credentials("root", "secret")).observe(endpoints)
        assert (report.problem, sorted(report.statuses)) == ("", [0])
        assert report.membership is not None
