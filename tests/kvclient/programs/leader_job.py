"""A script that turns SIGTERM into sys.exit(). Its job has a thread, which it stops and waits for."""

import asyncio
import signal
import sys
import threading
import time

from kvclient.aio import Client

endpoint, name, journal, other_tasks = sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])


def note(text: str) -> None:
    with open(journal, "a") as file:
        file.write(text + "\n")


def work(revision: int, stop: threading.Event) -> None:
    note(f"start {revision} process")
    stop.wait()
    time.sleep(0.3)  # its last step
    note(f"end {revision}")


async def main() -> None:
    async def job() -> None:
        stop = threading.Event()
        thread = loop.run_in_executor(None, work, election.revision, stop)
        try:
            await asyncio.shield(thread)
        finally:
            stop.set()
            await thread

    loop = asyncio.get_running_loop()
    # Through the loop, so that the exception can't land in the middle of the job's own code.
    loop.add_signal_handler(signal.SIGTERM, sys.exit)
    # They change the order in which asyncio.run cancels the tasks.
    others = [asyncio.create_task(asyncio.Event().wait()) for _ in range(other_tasks)]
    async with Client(endpoint, timeout_s=120) as kv:
        election = kv.election(name, ttl_s=600)
        async with election.job(job, "process"):
            await asyncio.gather(asyncio.Event().wait(), *others)


asyncio.run(main())
