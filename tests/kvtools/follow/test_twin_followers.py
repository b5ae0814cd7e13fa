"""The operator replaces a follower whose node seems lost. If that node only lost its kubelet, two run."""

import asyncio
from collections.abc import Callable

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvnode.pb.follow_pb2 import FollowState
from kvtest.following import caught_up, contents, following
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.outside, pytest.mark.slow]


async def test_the_earlier_follower_gives_way_and_the_copy_stays_exact(
    start: Callable[..., ClusterProcesses], connect: Callable[..., Client]
) -> None:
    old, new = start("kvnode"), start()
    source, target = connect(old), connect(new)
    async with following(connect(old), connect(new)) as first, following(connect(old), connect(new)):
        while not first.done():
            await source.put("key", "written meanwhile")
            await asyncio.wait([first], timeout=0.05)
        with pytest.raises(FollowError, match="another replicator has taken over"):
            await first
        await source.put("key", "written afterwards")
        await caught_up(source, target)
        assert await contents(target) == await contents(source)
        assert (await control.switch(target)).phase == FollowState.SWITCHED
