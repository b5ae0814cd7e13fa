"""The commands of the guide work as they are written. It leaves starting the servers to the reader."""

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvclient.tokens import Credentials
from kvtest.documents import blocks
from kvtest.following import caught_up
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

Start = Callable[..., ClusterProcesses]
Connect = Callable[..., Client]

pytestmark = [pytest.mark.outside, pytest.mark.impatient, pytest.mark.slow]
FOLLOW, STATUS, SWITCH, DISARM, STAND_BY, FORCE = (
    block.text
    for block in blocks("sh")
    if block.document.endswith(("/migrate.md", "/standby.md")) and re.search("//(old|new):", block.text)
)
ENVIRONMENT = {
    "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    "ETCDCTL_DIAL_TIMEOUT": "60s",
    "ETCDCTL_COMMAND_TIMEOUT": "60s",
}


@asynccontextmanager
async def running(
    text: str, old: ClusterProcesses, new: ClusterProcesses
) -> AsyncIterator[asyncio.subprocess.Process]:
    text = text.replace("http://old:2379", old.endpoints[0]).replace("http://new:2379", new.endpoints[0])
    process = await asyncio.create_subprocess_shell(
        f"exec {text}", stdout=subprocess.PIPE, env=os.environ | ENVIRONMENT
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def output_of(process: asyncio.subprocess.Process) -> str:
    output, _ = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    assert process.returncode == 0
    return output.decode()


async def run(text: str, old: ClusterProcesses, new: ClusterProcesses) -> str:
    async with running(text, old, new) as process:
        return await output_of(process)


async def test_the_guide_moves_from_etcd_and_goes_back(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start(wait_for_fill="true")
    source, target = connect(old), connect(new)
    await source.put("key", "1")
    # A busy machine may need a longer pause.
    async with running(f"{FOLLOW.strip()} --max-pause 90s", old, new) as follower:
        await caught_up(source, target)
        assert "Writes: forwarded to the source" in await run(STATUS, old, new)
        assert "Switched at revision 2, after a pause of" in await run(SWITCH, old, new)
        assert "Switched at revision 2" in await output_of(follower)
    new.stop()
    await run(DISARM, old, new)
    assert (await source.put("key", "2")).header.revision == 3


async def test_the_guide_lets_a_standby_take_over(start: Start, connect: Connect) -> None:
    old, new = start(bcrypt_cost="4"), start(wait_for_fill="true")
    root = Credentials("root", "secret")
    source, target = connect(old, credentials=root), connect(new, credentials=root)
    await source.put("key", "1")
    await source.auth.add_user("root", "secret")
    await source.auth.grant_role("root", "root")
    await source.auth.enable()
    # The source's user is the follower's in the new cluster too.
    async with running(f"{STAND_BY.strip()} --from-user root:secret", old, new) as follower:
        await caught_up(source, target)
        old.stop()
        assert "Switched by force at revision 2" in await run(f"{FORCE.strip()} --user root:secret", old, new)
        assert "Switched by force" in await output_of(follower)
    assert (await target.put("key", "2")).header.revision == 10**9 + 3
