"""The CPU time of Python clients, with all their threads. They take turns, each time in a new process.

make bench NAME=clients

An event costs our blocking client more, because it comes through an event loop in another thread, which
reconnects the watch. The import's extra time is spread over some 80 small modules.
"""

import asyncio
import inspect
import json
import os
import resource
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

#: Our modules, and the peer of each.
PEERS = {"kvclient.sync": "pyetcd", "kvclient.aio": "aetcd"}
KEYS, EVENTS, CALLS, VALUE = 50_000, 5_000, 500, bytes(100)


def connect(module: str, port: int) -> Any:
    options = {"grpc.max_receive_message_length": -1}
    if module == "pyetcd":
        return import_module(module).client("127.0.0.1", port, timeout=60, grpc_options=options.items())
    if module == "aetcd":
        return import_module(module).Client("127.0.0.1", port, timeout=60, options=options)
    # Three names for the member, so that the client is prepared to fail over.
    address = f"127.0.0.1:{port}"
    return import_module(module).Client([address, f"http://{address}", f"http://{address}/"], timeout_s=60)


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def cpu_ms(call: Callable[[], object], count: int) -> float:
    begun_s = time.process_time()
    for _ in range(count):
        await result(call())
    return (time.process_time() - begun_s) * 1000 / count


async def measure(module: str, port: int) -> None:
    async def read_all() -> None:
        assert len(list(await result(client.get_prefix(b"list/")))) == KEYS

    client = connect(module, port)
    await cpu_ms(lambda: client.put(b"key", VALUE), 10)
    row = {
        "get": await cpu_ms(lambda: client.get(b"key"), CALLS),
        "put": await cpu_ms(lambda: client.put(b"key", VALUE), CALLS),
        "list": await cpu_ms(read_all, 1),
    }
    watch = await result(client.watch_prefix(b"events/"))
    events = watch[0] if module == "pyetcd" else watch
    step = aiter(events).__anext__ if hasattr(events, "__aiter__") else events.__next__
    await result(client.get(b"key"))
    print("watching", flush=True)
    await result(step())
    print(json.dumps(row | {"event": await cpu_ms(step, EVENTS - 1)}), flush=True)
    os._exit(0)


def process_ms(*command: str | Path) -> float:
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.run(command, check=True, capture_output=True)
    return (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s) * 1000


def main(rounds: int) -> None:
    # The peers' processes must not import our client.
    from kvclient.txn import op_put
    from kvtest.processes import ClusterProcesses
    from kvtest.programs import program

    def write(prefix: str, count: int) -> None:
        for first in range(0, count, 100):
            kv.txn(success=[op_put(f"{prefix}{number:05}", VALUE) for number in range(first, first + 100)])

    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    tools = [Path(sys.executable).with_name("kvctl"), *map(Path, filter(None, [program("etcdctl")]))]
    with (
        TemporaryDirectory() as folder,
        ClusterProcesses(Path(folder)) as (member,),
        connect("kvclient.sync", member.port) as kv,
    ):
        write("list/", KEYS)
        for module in [name for pair in PEERS.items() for name in pair] * rounds:
            command = [sys.executable, __file__, module, str(member.port)]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as child:
                assert child.stdout.readline()
                write("events/", EVENTS)
                for name, value in json.load(child.stdout).items():
                    samples[name, module].append(value)
            samples["import", module].append(process_ms(sys.executable, "-c", f"import {module}"))
            for tool in tools:
                samples["get", tool.name].append(
                    process_ms(tool, "--endpoints", member.client_url, "get", "key")
                )
    for (name, module), values in sorted(samples.items()):
        ratio = f"{median(values) / median(samples[name, PEERS[module]]):.2f}" if module in PEERS else ""
        print(f"{name:7}{module:14}{median(values):10.4f} ms  {ratio}")


if __name__ == "__main__":
    if sys.argv[1].isdigit():
        main(int(sys.argv[1]))
    else:
        asyncio.run(measure(sys.argv[1], int(sys.argv[2])))
