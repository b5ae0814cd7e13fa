"""Measures what the time map costs: its size after busy days, and the CPU time of a put and a read."""

import argparse
import asyncio
import itertools
import statistics
import sys
import tempfile
import time
import tracemalloc
from contextlib import AsyncExitStack, closing
from pathlib import Path

from kvnode.apply.time_lookup import TimeLookup
from kvnode.apply.time_map import TimeMap
from kvnode.pb.history_records_pb2 import LeaderStamp
from kvnode.storage.keyspace import REVISION_PREFIX
from kvnode.storage.leveldb.engine import LevelDbEngine
from load import Connection, closed_loop
from servers import Cluster, running_cluster
from sweeps import all_ready, connected, reads_and_writes

BEGIN_MS = 1_800_000_000_000
WRITES_PER_S = 1000
ROUND_S = 0.25


def size(directory: Path, days: int) -> None:
    """Store only the stamps of a cluster that writes in every second and never compacts."""
    seconds = days * 86400
    with closing(LevelDbEngine(directory / "state", create=True)) as engine:
        times = TimeMap(engine)
        for hour in range(0, seconds, 3600):
            batch = engine.batch()
            for second in range(hour, hour + 3600):
                stamp = LeaderStamp(time_ms=BEGIN_MS + 1000 * second)
                times.add(stamp, 1 + WRITES_PER_S * second, batch, begins_history=False)
            engine.write(batch)
        engine.compact_range()
    with closing(LevelDbEngine(directory / "state", create=False)) as engine:
        begun_s = time.process_time()
        times = TimeMap(engine)
        opened_s = time.process_time()
        found = TimeLookup(times, WRITES_PER_S * seconds, -1).revision_at(BEGIN_MS + 500 * seconds)
        print(f"CPU: start {opened_s - begun_s:.4f} s, look-up {time.process_time() - opened_s:.4f} s")
        assert found == 1 + WRITES_PER_S * seconds // 2
        tracemalloc.start()
        times = TimeMap(engine)
        print(f"memory: {tracemalloc.get_traced_memory()[0] / 1e6:.2f} MB")
        backup_bytes = sum(len(key + value) for key, value in engine.iterate(None, REVISION_PREFIX))
        print(f"disk: {engine.approximate_size_bytes() / 1e6:.1f} MB; backup: {backup_bytes / 1e6:.1f} MB")


async def cpu(directory: Path, commands: list[str], rounds: int) -> None:
    """Load two single members in short alternating rounds, so that a busy machine slows both alike."""
    async with AsyncExitStack() as stack:
        sides = []
        for number, command in enumerate(commands):
            cluster = stack.enter_context(running_cluster(command, 1, directory / str(number)))
            await all_ready(cluster)
            sides.append((cluster, await stack.enter_async_context(connected(cluster.endpoints[0], 1))))
        for kind, clients in itertools.product(("put", "range"), (1, 100)):
            pairs = [[await _request_us(*side, kind, clients) for side in sides] for _ in range(rounds)]
            former_us, own_us = map(statistics.mean, zip(*pairs, strict=True))
            error = 2 * statistics.stdev(own - former for former, own in pairs) / rounds**0.5 / former_us
            change = f"{own_us / former_us - 1:+.1%} ± {error:.1%}"
            print(f"{clients} clients: {former_us:.1f} µs, now {own_us:.1f} µs per {kind} ({change})")


async def _request_us(cluster: Cluster, opened: list[Connection], kind: str, clients: int) -> float:
    begun_ns = _cpu_ns(cluster)
    load = await closed_loop(opened, *reads_and_writes(10_000)[kind], clients=clients, duration_s=ROUND_S)
    return (_cpu_ns(cluster) - begun_ns) / 1000 / len(load.seconds)


def _cpu_ns(cluster: Cluster) -> int:
    threads = Path(f"/proc/{cluster.members[0].pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["size", "cpu"])
    parser.add_argument("--days", type=int, default=14)
    parser.add_argument("--rounds", type=int, default=100)
    own = f"{sys.executable} -m kvnode"
    parser.add_argument("--former", default=f"{own} --max-feature-level=1", help="the member to compare with")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        if options.what == "size":
            size(Path(directory), options.days)
        else:
            asyncio.run(cpu(Path(directory), [options.former, own], options.rounds))


if __name__ == "__main__":
    main()
