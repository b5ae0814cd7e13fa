"""The rows of `breadth` for one Python library. It reads their names, and prints the seconds of a call."""

import asyncio
import inspect
import os
import sys
import time
from collections.abc import Awaitable, Callable
from importlib import import_module
from pathlib import Path
from typing import Any

from clients import connect, result

KEY, VALUE, DATA, CALLS = b"/python/key", bytes(100), b"/data/", 200
FOLLOWED = b"/python/followed/"


async def within(manager: Any) -> None:
    if hasattr(manager, "__aenter__"):
        async with manager:
            return
    with manager:
        return


class Theirs:
    """What a program does with python-etcd3 or aetcd."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.followed: Any = None

    async def put(self) -> None:
        await result(self.client.put(KEY, VALUE))

    async def get(self) -> None:
        assert await result(self.client.get(KEY))

    async def get_prefix(self) -> None:
        assert list(await result(self.client.get_prefix(DATA)))

    async def compare_and_swap(self) -> None:
        assert await result(self.client.replace(KEY, VALUE, VALUE))

    async def update(self) -> None:
        found = await result(self.client.get(KEY))
        pair = found[1] if isinstance(found, tuple) else found
        build = self.client.transactions
        answer = self.client.transaction([build.mod(KEY) == pair.mod_revision], [build.put(KEY, VALUE)], [])
        assert (await result(answer))[0]

    async def lease(self) -> None:
        lease = await result(self.client.lease(60))
        await result(self.client.put(b"/python/leased", VALUE, lease=lease))
        await result(lease.revoke())

    async def lock(self) -> None:
        is_async = inspect.iscoroutinefunction(self.client.put)
        await within(self.client.lock(b"/python/lock" if is_async else "/python/lock"))

    async def view(self) -> None:
        """They have no views, so this is only the list that would begin one."""
        found = await result(self.client.get_prefix(DATA))
        pairs = (each[1] if isinstance(each, tuple) else each for each in found)
        assert {pair.key: pair for pair in pairs}

    async def change(self) -> None:
        """A put, until its event arrives."""
        if self.followed is None:
            watch = await result(self.client.watch_prefix(FOLLOWED))
            self.followed = watch[0].__next__ if isinstance(watch, tuple) else aiter(watch).__anext__
        await result(self.client.put(FOLLOWED + b"key", VALUE))
        await result(self.followed())


class Ours(Theirs):
    async def get_prefix(self) -> None:
        assert len(await result(self.client.get_prefix(DATA)))

    async def compare_and_swap(self) -> None:
        assert await result(self.client.compare_and_swap(KEY, VALUE, VALUE))

    async def update(self) -> None:
        assert await result(self.client.update(KEY, lambda _: VALUE))

    async def lease(self) -> None:
        lease = self.client.lease(60)
        if hasattr(lease, "__aenter__"):
            async with lease:
                await self.client.put(b"/python/leased", VALUE, lease=lease)
        else:
            with lease:
                self.client.put(b"/python/leased", VALUE, lease=lease)

    async def lock(self) -> None:
        await within(self.client.lock("/python/lock"))

    async def view(self) -> None:
        await within(self.client.view(DATA))

    async def change(self) -> None:
        """A put, until a view has it."""
        if self.followed is None:
            self.followed = await result(self.client.view(FOLLOWED).start())
        revision = await result(self.client.put(FOLLOWED + b"key", VALUE))
        await result(self.followed.wait(lambda state: state.revision >= revision))


async def seconds(call: Callable[[], Awaitable[None]], count: int) -> float:
    begun_s = time.perf_counter()
    for _ in range(count):
        await call()
    return (time.perf_counter() - begun_s) / count


def logged_in(module: str, port: int, secret: Path) -> Any:
    if module != "pyetcd":
        return import_module(module).Client.from_env(timeout_s=60)
    files = (str(secret / name) for name in ("ca.crt", "tls.key", "tls.crt"))
    login = ((secret / name).read_text() for name in ("username", "password"))
    options = [("grpc.max_receive_message_length", -1)]
    return import_module(module).client("127.0.0.1", port, *files, 60, *login, options)


async def main(module: str, endpoint: str) -> None:
    port, secret = int(endpoint.rpartition(":")[2]), os.environ.get("KVCLUSTER_CREDENTIALS")
    client = logged_in(module, port, Path(secret)) if secret else connect(module, port)
    rows = (Ours if module.startswith("kvclient") else Theirs)(client)
    await seconds(rows.put, 10)
    while row := (await asyncio.to_thread(sys.stdin.readline)).strip():
        print(await seconds(getattr(rows, row), 1 if row in ("get_prefix", "view") else CALLS), flush=True)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
