"""Forks while an asynchronous client is connected."""

import asyncio
import os
import sys

from kvclient import Client, ForkError, aio

ENDPOINT, SPACE = sys.argv[1:]


def is_refused_in_child(call) -> bool:
    if not (child := os.fork()):
        try:
            call()
        except ForkError as error:
            os._exit(0 if "spawn" in str(error) else 1)
        os._exit(1)
    return os.waitpid(child, 0)[1] == 0


async def main() -> None:
    async with aio.Client(ENDPOINT, timeout_s=30) as client:
        await client.get("k")
        assert is_refused_in_child(lambda: kv.put(SPACE + "refused", ""))
        async with client.view(SPACE) as view:
            assert is_refused_in_child(lambda: view.state)
        await client.get("k")


with Client(ENDPOINT, timeout_s=30) as kv:
    kv.put(SPACE + "before", "")
    asyncio.run(main())
    kv.put(SPACE + "after", "")
print("done")
