"""Process pools beside an asyncio view, and workers of multiprocessing that register themselves."""

import asyncio
import multiprocessing
import sys
import threading
from concurrent.futures import ProcessPoolExecutor

from kvclient import aio, sync

part, endpoint, space = sys.argv[1:]
forking = multiprocessing.get_context("fork")


async def compute() -> None:
    async with aio.Client(endpoint, timeout_s=120, dial_timeout_s=120) as kv, kv.view(space) as view:
        for number in range(10):
            await kv.put(space + "n", str(number))
            await view.wait(lambda state, number=number: state.text("n", "") == str(number))
            with ProcessPoolExecutor(2, forking) as pool:
                assert await asyncio.get_running_loop().run_in_executor(pool, pow, number, 2) == number**2


def register(kv: sync.Client, has_thread: bool) -> None:
    def serve() -> None:
        threading.main_thread().join()
        kv.put(space + "seen", str(kv.count_prefix(space + "workers/")))

    for name in "ab":
        kv.registration(f"{space}workers/{name}", "", ttl_s=600).start()
    if has_thread:
        threading.Thread(target=serve).start()


if part == "pool":
    asyncio.run(compute())
else:
    client = sync.Client(endpoint, timeout_s=120, dial_timeout_s=120)
    client.registration(space + "parent", "", ttl_s=600).start()
    for has_thread in False, True:
        worker = forking.Process(target=register, args=[client, has_thread])
        worker.start()
        worker.join()
        assert (worker.exitcode, client.get_keys(space + "workers/")) == (0, [])
    assert client.get(space + "parent")
    assert client.get(space + "seen").text == "2"
print("done")
