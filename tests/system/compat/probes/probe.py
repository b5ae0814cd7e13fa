"""Clients with our defaults. `kvtest.compat.probes` describes the arguments and the output."""

import asyncio
import itertools
import random
import sys
import time
from contextlib import suppress

from kvclient import KvClientError
from kvclient.aio import Client

mode, prefix, pause_ms, *members = sys.argv[1:]
pause_s = int(pause_ms) / 1000


def say(number: int, event: str) -> None:
    print(f"@ {time.time() * 1000:.0f} {number} {event}", flush=True)


async def connect_to(member: str) -> Client:
    while True:
        kv = Client.from_env(prefix=True, timeout_s=5)
        with suppress(KvClientError):
            if member in (str((await kv.range(prefix)).header.member_id), "any"):
                return kv
        await kv.close()


async def keep_lease(kv: Client, number: int, lease_id: int) -> None:
    async with kv.lease.keep(lease_id) as keeper:
        await keeper.lost()
        say(number, "lost")


async def watch(kv: Client, number: int) -> None:
    async with kv.watch_prefix(f"{prefix}0/") as changes:
        async for _ in changes:
            say(number, "ok")


async def send(kv: Client, number: int) -> None:
    await asyncio.sleep(random.random() * pause_s)
    for count in itertools.count():
        try:
            await kv.put(f"{prefix}{number}/{count}", "v")
            say(number, f"ok {count}")
        except KvClientError as error:
            say(number, f"failed {error}")
        await asyncio.sleep(pause_s)


async def main() -> None:
    async with asyncio.TaskGroup() as group:
        for number, member in enumerate(members):
            kv = await connect_to(member)
            if mode == "send":
                group.create_task(keep_lease(kv, number, (await kv.lease.grant(30)).ID))
            group.create_task((send if mode == "send" else watch)(kv, number))


asyncio.run(main())
