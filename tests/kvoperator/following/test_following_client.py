"""The operator's requests about following, with real members and a real follower."""

import asyncio
from pathlib import Path

import pytest
from kvclient import KvClientError
from kvclient._services.client import Client
from kvoperator.clients.member import MemberClient
from kvoperator.errors import MemberRefusedError
from kvoperator.model.fence import OwnFence
from kvoperator.model.follow import FollowReport, Stage
from kvtest.following import eventually, following
from kvtest.processes import ClusterProcesses
from kvtest.released.checkouts import released_kvnode
from kvtest.waiting import DEADLINE_S
from kvtools.migrate.fence import Fence


@pytest.mark.slow
async def test_a_switch_is_asked_for_withdrawn_and_made(tmp_path: Path) -> None:
    def cluster(name: str) -> ClusterProcesses:
        (tmp_path / name).mkdir()
        return ClusterProcesses(tmp_path / name, flags={"election-timeout": "10000"}, token=name)

    async def report() -> FollowReport:
        async with MemberClient().following(new.endpoints) as api:
            return await api.report()

    async def ask() -> None:
        async with MemberClient().following(new.endpoints) as api:
            await api.ask_switch(skips_hash=False)

    with cluster("old") as old, cluster("new") as new:
        async with (
            Client(old.endpoints, timeout_s=DEADLINE_S) as source,
            Client(new.endpoints, timeout_s=DEADLINE_S) as target,
        ):
            revision = (await source.put("key", "value")).header.revision
            empty = await report()
            assert (empty.stage, empty.has_own_data) == (Stage.NONE, False)
            with pytest.raises(MemberRefusedError, match="follows no source"):
                await ask()
            async with following(source, target):
                found = await report()
                assert (found.stage, found.revision) == (Stage.FOLLOWING, revision)

            await ask()
            found = await report()
            assert found.is_own_switch
            async with MemberClient().following(new.endpoints) as api:
                await api.withdraw_switch(found.switch_id, "not now")
            found = await report()
            assert (found.switch_id, found.refusal) == (0, "not now")

            async with following(source, target) as follower:
                await ask()
                await asyncio.wait_for(follower, DEADLINE_S)
            found = await report()
            assert (found.stage, found.switched_revision, found.refusal) == (Stage.SWITCHED, revision, "")

            async def is_fenced() -> bool:
                seen = await MemberClient().observe({0: old.endpoints[0]})
                return any(status.is_fenced for status in seen.statuses.values())

            await eventually(is_fenced, "the operator sees the source's fence")
            async with MemberClient().following(old.endpoints) as api:
                await api.set_fence(None)
            seen = (await MemberClient().observe({0: old.endpoints[0]})).statuses[0]
            assert (seen.is_fenced, seen.own_fence) == (True, None), "a standby's fence is not the operator's"


@pytest.mark.slow
async def test_the_operators_fence_stops_an_open_connection_until_it_is_lifted(tmp_path: Path) -> None:
    fence = OwnFence("standby", ("apps/standby",))

    async def set_fence(wanted: OwnFence | None) -> None:
        for _ in range(2):
            async with MemberClient().following(old.endpoints) as api:
                await api.set_fence(wanted)
        assert (await MemberClient().observe({0: old.endpoints[0]})).statuses[0].own_fence == wanted

    with ClusterProcesses(tmp_path, size=1) as old:
        async with Client(old.endpoints, timeout_s=DEADLINE_S) as client:
            for _ in range(2):
                await client.put("key", "taken")
                await set_fence(fence)
                with pytest.raises(KvClientError, match="apps/standby"):
                    await client.put("key", "lost")
                await set_fence(None)


@pytest.mark.slow
@pytest.mark.outside
async def test_the_fence_of_version_0_2_is_seen_as_an_alarm(tmp_path: Path) -> None:
    async def has_alarm() -> bool:
        seen = await MemberClient().observe({0: old.endpoints[0]})
        return any(status.has_corrupt_alarm for status in seen.statuses.values())

    with ClusterProcesses(tmp_path, command=released_kvnode("2184b70", tmp_path)) as old:
        async with Client(old.endpoints, timeout_s=DEADLINE_S) as source:
            assert not await has_alarm()
            await Fence(source, 7).put_up("standby")
            await eventually(has_alarm, "the operator sees the source's alarm")
