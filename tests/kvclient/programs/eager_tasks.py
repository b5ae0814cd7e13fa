"""A program whose tasks start eagerly."""

import asyncio
import sys

from kvclient.aio import Client

ENDPOINT, SPACE = sys.argv[1:]


async def main() -> None:
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    has_led = asyncio.Event()

    async def job() -> None:
        async with kv.lock(SPACE + "lock"), kv.registration(SPACE + "me", "here"), kv.view(SPACE) as view:
            await view.wait(lambda state: "me" in state)
        has_led.set()

    async with Client(ENDPOINT, timeout_s=120) as kv, kv.election(SPACE + "lead").job(job, "me"):
        await asyncio.wait_for(has_led.wait(), 60)


asyncio.run(main())
print("done")
