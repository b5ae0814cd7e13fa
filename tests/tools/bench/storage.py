"""Measures the storage of one member beside etcd 3.7, and beside other checkouts.

objects   Objects get five random updates each, in transactions of 8, with leases, and with compactions to the
          previous mark. The last three updates count, when the store has stopped growing. Then comes a first
          list in pages. Bytes are those of the whole device, so nothing else should write to it.
start     A store is filled, gets random updates of half as many keys at the highest rate, and is killed.
          A start replays the records since the index was last saved, so its time depends on that moment.
"""

import argparse
import asyncio
import random
import re
import signal
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from control_plane import device_writes
from kvnode.pb import rpc_pb2 as pb
from load import Connection, closed_loop
from servers import SERVERS, Cluster, command_of, running_cluster
from sweeps import (
    KV,
    VALUE_BYTES,
    call,
    connected,
    fill,
    key_of,
    read_pages,
    restarted,
    revision_of,
    until_ready,
    value_of,
)
from vs_etcd import say


async def write(client: Connection, numbers: list[int], size: int, together: int) -> None:
    def request(at: int) -> bytes:
        txn = pb.TxnRequest()
        for number in set(numbers[at * together : (at + 1) * together]):
            put = txn.success.add().request_put
            put.key, put.value = key_of(number), value_of(number + at, size)
        return txn.SerializeToString()

    await closed_loop([client], KV + "Txn", request, clients=16, total=-(-len(numbers) // together))


async def settle(cluster: Cluster) -> None:
    """Wait until the member has ended its work in the background."""
    before_s = -1.0
    while cluster.cpu_s() - before_s > 0.025:
        before_s = cluster.cpu_s()
        await asyncio.sleep(0.5)


async def objects(cluster: Cluster, client: Connection, size: int, count: int) -> dict[str, float]:
    chance, directory = random.Random(1), cluster.directory

    async def update(times: int) -> None:
        for _ in range(2 * times):
            mark = await revision_of(client)
            for _ in range(10):
                await call(client, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=3600))
                await write(client, chance.choices(range(count), k=count // 20), size, 8)
            await call(client, KV + "Compact", pb.CompactionRequest(revision=mark, physical=True))
        await settle(cluster)

    await write(client, list(range(count)), size, 8)
    await update(2)
    before_bytes, before_s = device_writes(directory)[1], cluster.cpu_s()
    await update(3)
    data_bytes, written_s = count * (size + len(key_of(0))), cluster.cpu_s()
    await read_pages(client, count)
    return {
        f"{size:,} B: CPU of a first list, µs per key": (cluster.cpu_s() - written_s) / count * 1e6,
        f"{size:,} B: CPU of an update, µs": (written_s - before_s) / 3 / count * 1e6,
        f"{size:,} B: written, times the payload": (device_writes(directory)[1] - before_bytes)
        / 3
        / data_bytes,
        f"{size:,} B: directory, MB": cluster.disk_bytes() / 1e6,
    }


async def start(cluster: Cluster, client: Connection, count: int) -> dict[str, float]:
    await fill([client], 0, count)
    await write(client, random.Random(1).choices(range(count), k=count // 2), VALUE_BYTES, 100)
    figures = await restarted(cluster)
    return {"start after a kill, s": figures["restart_s"], "its CPU time, s": figures["restart_cpu_s"]}


async def measure(command: str, parent: Path, load, *arguments: int) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir=parent) as directory,
        running_cluster(command, 1, Path(directory)) as cluster,
    ):
        await until_ready(cluster)
        async with connected(cluster.endpoints[0]) as [client]:
            return await load(cluster, client, *arguments)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--sizes", type=int, nargs="*", default=[500, 1000, 3000, 20_000], help="of objects")
    parser.add_argument("--objects", type=int, default=20_000, help="a fifth of them above 5 kB")
    parser.add_argument("--keys", type=int, default=1_000_000, help="for the start; 0 leaves it out")
    parser.add_argument("--checkout", type=Path, action="append", default=[], help="measure it too")
    parser.add_argument("--servers", default="", help="only those that match this regular expression")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="on the disk to measure")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that members and their data are removed
    commands = SERVERS | {str(checkout): command_of(checkout) for checkout in given.checkout}
    servers = [server for server in commands if re.search(given.servers, server)]
    loads = [(objects, size, given.objects // (5 if size > 5000 else 1)) for size in given.sizes]
    loads += [(start, given.keys)] * bool(given.keys)
    rows = defaultdict(lambda: defaultdict(list))
    for load in loads * given.rounds:
        for server in servers:
            figures = asyncio.run(measure(commands[server], given.directory, *load))
            say(f"{server}, {load[1]}: {'; '.join(f'{figure:.2f}' for figure in figures.values())}")
            for row, figure in figures.items():
                rows[row][server].append(figure)
    print(f"| | {' | '.join(servers)} |\n{'|---' * (len(servers) + 1)}|")
    for row, cells in rows.items():
        print(f"| {row} | {' | '.join(f'{statistics.median(each):.1f}' for each in cells.values())} |")


if __name__ == "__main__":
    main()
