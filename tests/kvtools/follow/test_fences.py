"""Only one standby takes over, and each lifts only its own fence."""

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import AuthenticationFailedError, KvClientError
from kvclient.methods import ALARM
from kvclient.tokens import Credentials
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvnode.pb.rpc_pb2 import AlarmMember, AlarmRequest, AlarmType
from kvtest.following import FollowerProcess, caught_up, eventually, following, kvctl, last_steps
from kvtest.grpc_proxies import etcd_proxy
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S
from kvtools.migrate.fence import Fence
from kvtools.migrate.proof import check_finished_move, has_missed_users
from kvtools.migrate.steps import Steps
from kvtools.migrate.stragglers import find_stragglers, renewal_period_s

Start = Callable[..., ClusterProcesses]
Connect = Callable[..., Client]

pytestmark = [pytest.mark.outside, pytest.mark.slow]
#: What members raise if no majority has the same data.
CORRUPT = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=AlarmType.CORRUPT)
each_kind = pytest.mark.parametrize("kind", ["etcd", "kvnode", "level-1"])


async def record_fence(target: Client) -> int:
    """Leave the cluster as a follower does that dies just before it stops the source."""
    steps, switch_id = await last_steps(target), await control.ask_switch(target)
    await steps.send(FollowRequest(step=FollowRequest.FENCE, switch_id=switch_id))
    return switch_id


@each_kind
async def test_one_of_two_fences_wins_at_most_and_a_real_alarm_stays(
    start: Start, connect: Connect, kind: str
) -> None:
    source = connect(start(kind))

    async def wins(fence: Fence) -> bool:
        try:
            await fence.put_up("elsewhere")
            await fence.confirm(revision)
        except (FollowError, KvClientError):
            await fence.lift()
            return False
        return True

    for owner in range(10, 20, 2):
        revision = (await source.put("key", "open")).header.revision
        fences = [Fence(source, owner), Fence(source, owner + 1)]
        won = await asyncio.gather(*map(wins, fences))
        assert sum(won) <= 1
        assert [await fence.is_up() for fence in fences] == won
        for fence in fences * 2:  # a loser's claim can end only after the winner's alarm
            await fence.lift()

    await source.call(ALARM, CORRUPT)
    assert not await Fence(source, 0).has_rival()  # so a standby may be forced to take over
    assert not await wins(Fence(source, 99))
    assert [alarm.memberID for alarm in (await source.maintenance.alarms()).alarms] == [0]


@each_kind
async def test_a_returning_follower_neither_adopts_nor_lifts_the_winners_fence(
    start: Start, connect: Connect, tmp_path: Path, kind: str
) -> None:
    old, new = start(kind), start()
    source, late, winner = connect(old), connect(new), connect(start())
    async with following(source, late):
        pass
    await record_fence(late)
    assert "neither cluster takes writes" in (await kvctl(new, "migrate", "status")).stdout
    async with following(source, winner):
        await control.switch(winner)

    async def has_settled() -> bool:
        found = await control.status(late)
        assert found.state.phase == FollowState.FOLLOWING
        return not found.state.fence_id and "takes no writes" in found.problem

    with FollowerProcess(old.endpoints, new.endpoints, tmp_path / "log"):
        await eventually(has_settled, "the late switch is refused")
        with pytest.raises(FollowError, match="both would take writes"):
            await control.force_switch(late)
        if kind == "kvnode":  # it takes seconds
            with pytest.raises(FollowError, match="can't switch") as refusal:
                await control.switch(late)
            assert "--force" not in str(refusal.value)
    with pytest.raises(KvClientError, match=r"was switched to|corrupt cluster"):
        await source.put("key", "late")


async def test_one_standby_takes_over_from_a_full_source(start: Start, connect: Connect) -> None:
    source, target = connect(start("level-1")), connect(start())
    await source.put("key", "1")
    await source.call(ALARM, AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=AlarmType.NOSPACE))
    fences = [Fence(source, 7), Fence(source, 8)]
    errors = await asyncio.gather(*(one.put_up("elsewhere") for one in fences), return_exceptions=True)
    assert any(errors)
    assert [await one.is_up() for one in fences] == [not error for error in errors]
    for fence in fences:
        await fence.lift()
    await fences[0].put_up("elsewhere")
    assert await fences[1].has_rival()
    await fences[0].lift()
    assert [alarm.memberID for alarm in (await source.maintenance.alarms()).alarms] == [1]
    async with following(source, target):
        await control.switch(target)
    with pytest.raises(KvClientError, match="corrupt cluster"):
        await source.delete("key")


async def test_a_claim_alone_does_not_prove_whose_alarm_it_is(start: Start, connect: Connect) -> None:
    source = connect(start(max_feature_level="1"))
    await (first := Fence(source, 7)).put_up("elsewhere")
    restarted = Fence(source, 7)
    await restarted.lift()
    assert "has a CORRUPT alarm" in await restarted.obstacle()
    await first.lift()
    assert (await restarted.obstacle(), list((await source.lease.list()).leases)) == ("", [])


@pytest.mark.parametrize("kind", ["etcd", "kvnode"])
@pytest.mark.impatient
async def test_a_fence_keeps_its_owner_behind_etcds_proxy(start: Start, tmp_path: Path, kind: str) -> None:
    etcd = program("etcd") or pytest.skip("no etcd: `tests/tools/kube/kube build` makes one")
    with etcd_proxy(etcd, start(kind).endpoints[0], tmp_path) as address:
        # The fence refuses to revoke its claim, and the client repeats that call until its timeout.
        async with Client(address, timeout_s=20) as source:
            fence = Fence(source, 7)
            await fence.put_up("elsewhere")
            await fence.confirm(1)
            await fence.lift()
            assert (await source.put("key", "1")).header.revision == 2


async def test_a_fenced_kvcluster_is_healthy_and_says_where_to_write(start: Start, connect: Connect) -> None:
    old = start()
    fence = Fence(source := connect(old), 7)
    await fence.put_up("http://new:2379")
    old.stop()
    await asyncio.to_thread(old.start)
    assert [old[0].http_get(path)[0] for path in ("/health", "/readyz", "/livez")] == [200] * 3
    assert "kvnode_fenced 1" in old[0].http_get("/metrics")[1]
    assert (await kvctl(old, "endpoint", "health")).returncode == 0
    await source.maintenance.disarm(
        AlarmMember(alarm=AlarmType.CORRUPT)
    )  # as a follower behind a proxy gives up
    assert [alarm.memberID for alarm in (await source.maintenance.alarms()).alarms] == [7]
    for call in (
        source.put("key", "1"),
        source.delete("key"),
        source.call(ALARM, CORRUPT),  # the fence of a follower behind a proxy
        source.lease.grant(9),
        source.auth.add_role("r"),
    ):
        with pytest.raises(KvClientError, match="was switched to http://new:2379"):
            await call
    await source.call(ALARM, AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=AlarmType.NOSPACE))
    routine = await kvctl(old, "alarm", "disarm")
    assert (routine.returncode, "alarm disarm --fence" in routine.stderr) == (1, True)
    assert [alarm.memberID for alarm in (await source.maintenance.alarms()).alarms] == [7]
    assert "takes writes again" in (await kvctl(old, "alarm", "disarm", "--fence")).stderr
    with pytest.raises(FollowError, match="was lifted"):  # as a request that was delayed
        await fence.put_up("http://new:2379")
    await source.put("key", "1")


async def test_etcdctl_leaves_the_fence_of_a_kvcluster_up(start: Start, connect: Connect) -> None:
    etcdctl = program("etcdctl") or pytest.skip("no etcdctl: `tests/tools/kube/kube build` makes one")
    source = connect(old := start())
    await (fence := Fence(source, 7)).put_up("elsewhere")
    flags = (f"--endpoints={old.endpoints[0]}", "--dial-timeout=60s", "--command-timeout=60s")
    for command in ("endpoint health", "alarm disarm", "put key 0"):
        process = await asyncio.create_subprocess_exec(etcdctl, *flags, *command.split())
        assert await process.wait() == 1
    await fence.lift()
    assert (await source.put("key", "1")).header.revision == 2


async def test_a_fenced_kvcluster_confirms_a_renewal_only_if_the_switch_is_undone(
    start: Start, connect: Connect
) -> None:
    source = connect(start(election_timeout="5000"))
    fence, lease = Fence(source, 7), await source.lease.grant(8)
    await fence.put_up("elsewhere")
    renewing = asyncio.ensure_future(source.lease.keep_alive_once(lease.ID))
    done, _ = await asyncio.wait([renewing], timeout=lease.TTL + 0.5)
    assert not done
    await fence.lift()
    assert (await renewing).TTL == lease.TTL


async def test_ctrl_c_in_a_switch_leaves_one_side_in_charge(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    old, new = start("etcd"), start()
    source, target = connect(old), connect(new)
    flags = ("--max-pause=90s", "--command-timeout=60s")
    with FollowerProcess(old.endpoints, new.endpoints, tmp_path / "log", *flags) as follower:
        await caught_up(source, target)
        await control.ask_switch(target)
        while not (await source.maintenance.alarms()).alarms:
            assert not (await control.status(target)).state.refusal
        follower.process.send_signal(signal.SIGINT)
        await asyncio.to_thread(follower.wait)
    assert (await control.status(target)).state.phase == FollowState.SWITCHED


async def test_a_finished_move_is_not_taken_for_the_next_one(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start()
    source, target = connect(old), connect(new)
    async with following(source, target):
        assert "turn off its liveness probe" in (await kvctl(new, "migrate", "switch")).stderr
    follow = ("migrate", "--from", old.endpoints[0])
    assert (await kvctl(new, *follow)).returncode == 0  # a supervisor's restart
    assert "The source takes no more writes" in (await kvctl(new, "migrate", "switch")).stdout
    await source.maintenance.disarm((await source.maintenance.alarms()).alarms[0])
    for command in (follow, ("migrate", "switch")):
        done = await kvctl(new, *command)
        assert (done.returncode, done.stdout) == (1, "")
        assert "Another move needs a new cluster" in done.stderr
    forced = await kvctl(new, "migrate", "switch", "--force")
    assert (forced.returncode, "The source" in forced.stdout) == (0, False)


@pytest.mark.parametrize("kind", ["etcd", "level-1"])
async def test_a_switch_names_what_clients_still_do_at_the_source(
    start: Start, connect: Connect, kind: str
) -> None:
    source, target = connect(start(kind)), connect(new := start())
    held, idle = [(await source.lease.grant(900)).ID for _ in range(2)]
    await source.put("lock", "", lease_id=held)
    async with following(source, target):
        done = await kvctl(new, "migrate", "switch")
    assert (done.returncode, "stops neither renewals" in done.stderr) == (0, True)
    assert (await renewal_period_s(source), await find_stragglers(source, 1)) == (0, "")

    async def is_noticed() -> bool:
        """A busy machine may delay all renewals for as long as one watch takes."""
        watching = asyncio.create_task(kvctl(new, "migrate", "switch", "--watch-source=3s"))
        while not (await asyncio.wait([watching], timeout=0.2))[0]:
            await source.lease.keep_alive_once(held)
            await source.auth.add_role(str(control.new_id()))
        code, text = watching.result().returncode, watching.result().stderr
        assert f"{idle:x}" not in text
        return code == 1 and f"{held:x} with the key 'lock'" in text and "roles were changed" in text

    await eventually(is_noticed, "the switch names the lease")


async def test_a_fenced_kvcluster_takes_access_away_and_gives_none(start: Start, connect: Connect) -> None:
    old, target = start(bcrypt_cost="4"), connect(new := start())
    auth = (source := connect(old)).auth
    for name in ("root", "shop"):
        await auth.add_role(name)
        await auth.add_user(name, "secret")
        await auth.grant_role(name, name)
    async with following(source, target):
        with pytest.raises(KvClientError, match="follows another one"):
            await target.auth.delete_user("shop")
        state = await control.switch(target)
    await target.auth.add_role("own")
    assert not await has_missed_users(source, await control.status(target))
    await auth.revoke_role("shop", "shop")
    again = await kvctl(new, "migrate", "switch")
    assert (again.returncode, "Make the same changes here" in again.stderr) == (1, True)
    for call in (auth.grant_role("shop", "shop"), auth.add_user("new", None), auth.disable()):
        with pytest.raises(KvClientError, match="was switched to"):
            await call
    await auth.delete_role("shop")
    await check_finished_move(source, state)
    await Fence(source, state.fence_id).lift()
    await auth.grant_role("shop", "root")
    await auth.enable()
    root, shop = (
        Client(old.endpoints, timeout_s=DEADLINE_S, credentials=Credentials(name, "secret"))
        for name in ("root", "shop")
    )
    async with root, shop:
        await shop.put("key", "1")
        await Fence(root, 7).put_up("elsewhere")
        await root.auth.delete_user("shop")
        with pytest.raises(AuthenticationFailedError):
            await shop.range("key")


async def test_the_follower_reports_a_removal_just_before_the_promotion(
    start: Start, connect: Connect, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    source, target, send = connect(start()), connect(start()), Steps.send

    async def send_late(steps: Steps, request: FollowRequest) -> object:
        if request.step == FollowRequest.PROMOTE:
            await source.auth.delete_user("dismissed")
        return await send(steps, request)

    await source.auth.add_user("dismissed", None)
    monkeypatch.setattr(Steps, "send", send_late)
    async with following(source, target) as follower:
        await control.switch(target)
        await follower
    assert "repeat that here" in caplog.text


@pytest.mark.parametrize("kind", ["etcd", "kvnode"])
async def test_a_change_of_users_behind_the_fence_undoes_the_switch(
    start: Start, connect: Connect, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    source, target, confirm = connect(start(kind)), connect(start()), Fence.confirm

    async def confirm_late(fence: Fence, revision: int) -> None:
        await source.auth.delete_user("dismissed")
        await confirm(fence, revision)

    await source.auth.add_user("dismissed", None)
    monkeypatch.setattr(Fence, "confirm", confirm_late)
    async with following(source, target):
        with pytest.raises(FollowError, match="changed at the source during the switch"):
            await control.switch(target)
        assert (await source.put("key", "1")).header.revision == 2


@pytest.mark.nightly
async def test_the_follower_names_a_session_that_stays_at_the_source(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    source, target = connect(old := start("etcd")), connect(new := start())
    flags = ("--max-pause=90s", "--command-timeout=60s")
    with FollowerProcess(old.endpoints, new.endpoints, tmp_path / "log", *flags) as follower:
        await caught_up(source, target)
        lease_id = (await source.lease.grant(60)).ID
        await control.switch(target)
        while follower.process.poll() is None:
            await source.lease.keep_alive_once(lease_id)
            await asyncio.sleep(0.5)
        assert (follower.wait(), f"this cluster: {lease_id:x}" in follower.log_path.read_text()) == (0, True)
