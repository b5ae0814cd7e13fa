"""Measures how many cores etcd needs to match the one thread that does most of a member's work.

    python tests/tools/bench/cores.py [--rounds N] [--rows REGEX] [--checkout DIRECTORY ...]

100 clients send their requests to the leader of three members. The figure is the CPU time per request of all
threads of etcd's leader, divided by that of the main thread of our leader. It assumes that etcd scales
perfectly, and hardly depends on the machine's number of cores.

All clusters run at the same time and take turns, so that other load on the machine affects them alike. It
prints the medians of all rounds, and writes them to cores.md.

It needs the programs of ``tests/tools/kube/kube build``. All traffic stays on 127.0.0.1.
"""

import argparse
import asyncio
import contextlib
import re
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

import etcd_benchmark
from kvclient.aio import Client
from servers import SERVERS, Cluster, command_of, running_cluster
from vs_etcd import let_the_first_lead, say, wait_for_write

WITH_QUOTAS = "with 1,000 quotas"
_KEYS = "--key-size=8 --val-size=256 --key-space-size=100000"
#: The arguments of etcd's benchmark, and the number of requests in a round.
ROWS = {
    "put": (f"put {_KEYS}", 15000),
    "transaction of 4 puts": (f"txn-put --txn-ops=4 {_KEYS}", 6000),
    "linearizable range": ("range foo", 20000),
}


def cost_us(cluster: Cluster, arguments: str, total: int) -> tuple[float, float]:
    """Return the leader's CPU time per request: of all its threads, and of its main thread."""
    let_the_first_lead(cluster)
    all_s, main_s = cluster.cpu_s(), cluster.main_thread_cpu_s()
    etcd_benchmark.run(cluster.only(0), f"--conns=10 --clients=100 {arguments} --total={total}")
    return (cluster.cpu_s() - all_s) * 1e6 / total, (cluster.main_thread_cpu_s() - main_s) * 1e6 / total


async def set_quotas(cluster: Cluster) -> None:
    """Set 1,000 quotas. The benchmark's keys are varints, so nearly each falls under one or two of them."""
    short = [bytes([first]) for first in range(128, 256, 2)]
    long = [first + bytes([second]) for second in range(128, 256) for first in short]
    async with Client(cluster.endpoints[0]) as client:
        for prefix in (short + long)[:1000]:
            await client.quotas.set(prefix, max_keys=10**9, max_bytes=10**12)


def markdown(costs: dict[str, dict[str, list[tuple[float, float]]]]) -> str:
    """Return the table of the medians. ``costs`` has each round's result, by row and server."""
    lines = [
        "| | etcd's leader, all threads | ours, all threads | ours, main thread | cores that etcd needs |",
        "|---|---|---|---|---|",
    ]
    for row, servers in costs.items():
        medians = {
            server: [statistics.median(column) for column in zip(*rounds, strict=True)]
            for server, rounds in servers.items()
        }
        etcd_us, _ = medians.pop("etcd")
        for server, (all_us, main_us) in medians.items():
            name = row if server == "ours" else f"{row}, {server}"
            times = f"{etcd_us:.0f} µs | {all_us:.1f} µs | {main_us:.1f} µs"
            lines.append(f"| {name} | {times} | {etcd_us / main_us:.2f} |")
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="", help="only rows whose name matches this regular expression")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of requests")
    parser.add_argument(
        "--checkout", type=Path, action="append", default=[], help="also measure this checkout's members"
    )
    parser.add_argument("--out", type=Path, default=Path(__file__).parents[3] / "build" / "bench")
    given = parser.parse_args()
    commands = SERVERS | {WITH_QUOTAS: SERVERS["ours"]}
    commands |= {str(checkout): command_of(checkout) for checkout in given.checkout}
    rows = {name: row for name, row in ROWS.items() if re.search(given.rows, name)}
    if not rows:
        parser.error(f"--rows matches none of: {', '.join(ROWS)}")
    costs: dict[str, dict[str, list[tuple[float, float]]]] = {name: defaultdict(list) for name in rows}
    with contextlib.ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp"))
        )
        clusters = {
            server: stack.enter_context(running_cluster(command, 3, directory / str(number)))
            for number, (server, command) in enumerate(commands.items())
        }
        for cluster in clusters.values():
            wait_for_write(cluster)
        asyncio.run(set_quotas(clusters[WITH_QUOTAS]))
        for name, (arguments, total) in rows.items():
            for _ in range(given.rounds):
                for server, cluster in clusters.items():
                    all_us, main_us = cost_us(cluster, arguments, max(100, int(total * given.scale)))
                    costs[name][server].append((all_us, main_us))
                    say(f"{name}, {server}: {all_us:.1f} µs, main thread {main_us:.1f} µs")
    table = markdown(costs)
    print(table)
    given.out.mkdir(parents=True, exist_ok=True)
    (given.out / "cores.md").write_text(table)


if __name__ == "__main__":
    main()
