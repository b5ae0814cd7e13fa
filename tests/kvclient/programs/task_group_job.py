"""A script that stops on SIGTERM as the guide advises. Its job has several tasks, each with a cleanup."""

import asyncio
import signal
import sys
from contextlib import suppress

from kvclient.aio import Client

endpoint, name = sys.argv[1:]
PARTS = 20


async def main() -> None:
    async def part(election_revision: int) -> None:
        try:
            await started.wait()
            await asyncio.Event().wait()
        finally:
            leader = await election.leader()
            print("still leads" if leader.create_revision == election_revision else "replaced")

    async def job() -> None:
        async with asyncio.TaskGroup() as group:
            for _ in range(PARTS):
                group.create_task(part(election.revision))
            await started.wait()
            signal.raise_signal(signal.SIGTERM)

    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    started = asyncio.Barrier(PARTS + 1)
    async with Client(endpoint, timeout_s=120, dial_timeout_s=120) as kv:
        election = kv.election(name, ttl_s=600)
        async with election.job(job, "process"):
            await asyncio.Event().wait()


with suppress(asyncio.CancelledError):
    asyncio.run(main())
