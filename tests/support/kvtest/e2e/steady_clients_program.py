"""What the Go program steady_clients does, with our client and a KVUser's Secret."""

import asyncio
import json
import sys
import time

from kvclient import KvClientError
from kvclient.aio import Client

totals = {"written": 0, "failed": 0, "failed_s": 0.0}
watched_s = [0.0] * int(sys.argv[1])
keepers = []


async def write(client: Client, key: str) -> None:
    while True:
        begun_s = time.time()
        try:
            await client.put(key, "." * 2000)
            totals["written"] += 1
        except KvClientError:
            totals.update(failed=totals["failed"] + 1, failed_s=max(totals["failed_s"], begun_s))
        await asyncio.sleep(0.5)


async def run(number: int, group: asyncio.TaskGroup) -> None:
    key = f"/orders/python/{number}"
    async with Client.from_env() as client, client.watch(key) as watch:
        lease = await client.lease.grant(60)
        async with client.lease.keep(lease.ID) as keeper:
            keepers.append(keeper)
            group.create_task(write(client, key))
            async for _ in watch:
                watched_s[number] = time.time()


async def main() -> None:
    async with asyncio.TaskGroup() as group:
        for number in range(len(watched_s)):
            group.create_task(run(number, group))
        while True:
            await asyncio.sleep(1)
            lost = sum(keeper.is_lost for keeper in keepers)
            print(json.dumps(totals | {"watched_s": min(watched_s), "lost_leases": lost}), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
