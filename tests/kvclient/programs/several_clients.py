"""Uses several clients at once, in threads and in an event loop, and closes them at different times."""

import asyncio
import sys

from kvclient import aio, sync


def blocking():
    for _ in range(4):
        with sync.Client(sys.argv[1], timeout_s=60, dial_timeout_s=60) as kv, kv.view("several/"), kv.lease():
            for _ in range(10):
                kv.get_prefix("several/")


async def main():
    async with aio.Client(sys.argv[1], timeout_s=60, dial_timeout_s=60) as kv:
        threads = asyncio.gather(*(asyncio.to_thread(blocking) for _ in range(4)))
        while not threads.done():
            await kv.put("several/a", "1")
        await threads


asyncio.run(main())
