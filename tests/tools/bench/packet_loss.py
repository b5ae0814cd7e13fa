"""Measures how long writes pause if one of three members is down and the other two lose packets.

    python tests/tools/bench/packet_loss.py [--rounds N] [--seconds S] [--loss P] [--checkout DIRECTORY ...]

Each member has a network namespace, as in the chaos test. In each round, the members of a new cluster begin
to lose packets from each other, and a second later the leader is killed. Clients of the two others write all
the time; every fourth value is large. The clusters of etcd and of all checkouts run at the same time.

It prints the time until the first write of the new leader, the longest pause after that, and the number of
further elections. The table is also written to packet_loss.md.

It needs root, iptables and the programs of ``tests/tools/kube/kube build``.
"""

import argparse
import asyncio
import contextlib
import itertools
import signal
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from kvclient import KvClientError
from kvclient._services.client import Client
from kvtest.chaos.network import Network, missing_tools, start_inside
from servers import SERVERS, Cluster, command_of, running_cluster
from vs_etcd import let_the_first_lead, say, wait_for_write

WRITERS = 40
#: Each writer waits this long after a write, so that the machine is not busy before the fault.
WRITER_PAUSE_S = 0.1
#: The members open their control connections a second after the main ones.
WARM_UP_S = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    first_write_s: float
    longest_pause_s: float
    further_elections: int
    writes_per_s: float


async def write(client: Client, number: int, large_bytes: int, answers: list[tuple[float, int]]) -> None:
    """Write until cancelled. Note the time and the term of each answer."""
    for count in itertools.count(number):
        with contextlib.suppress(KvClientError):
            answer = await client.put(f"key-{number}", b"." * (256 if count % 4 else large_bytes))
            answers.append((time.monotonic(), answer.header.raft_term))
        await asyncio.sleep(WRITER_PAUSE_S)


async def measure(cluster: Cluster, network: Network, hosts: list[str], given: argparse.Namespace) -> Round:
    answers: list[tuple[float, int]] = []
    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(Client(f"http://{endpoint}", timeout_s=5.0))
            for endpoint in cluster.endpoints[1:]
        ]
        writers = [
            asyncio.create_task(write(clients[number % 2], number, given.large_bytes, answers))
            for number in range(WRITERS)
        ]
        await asyncio.sleep(WARM_UP_S)
        while not answers:
            await asyncio.sleep(0.1)
        for host in hosts:
            others = [other for other in hosts if other != host]
            await asyncio.to_thread(network.drop, host, others, probability=given.loss)
        await asyncio.sleep(1.0)
        cluster.members[0].kill()
        killed_s, old_term = time.monotonic(), answers[-1][1]
        await asyncio.sleep(given.seconds)
        ended_s = time.monotonic()
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
    times_s = [*(at_s for at_s, term in answers if term > old_term and at_s < ended_s), ended_s]
    return Round(
        first_write_s=times_s[0] - killed_s,
        longest_pause_s=max((after - before for before, after in itertools.pairwise(times_s)), default=0.0),
        further_elections=max(0, len({term for _, term in answers if term > old_term}) - 1),
        writes_per_s=(len(times_s) - 1) / given.seconds,
    )


async def run_round(
    commands: dict[str, str], network: Network, number: int, given: argparse.Namespace
) -> list[Round]:
    with contextlib.ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp"))
        )
        clusters = {}
        for index, command in enumerate(commands.values()):
            name = f"r{number}c{index}m"
            clusters[name] = stack.enter_context(
                running_cluster(command, 3, directory / name, network=network)
            )
        for cluster in clusters.values():
            wait_for_write(cluster)
            let_the_first_lead(cluster)
        return await asyncio.gather(
            *(
                measure(cluster, network, [f"{name}{index}" for index in range(3)], given)
                for name, cluster in clusters.items()
            )
        )


def markdown(results: dict[str, list[Round]]) -> str:
    lines = [
        "| | first write, median | worst | longest pause after it, median | worst | elections | writes/s |",
        "|---|---|---|---|---|---|---|",
    ]
    for server, rounds in results.items():
        cells = [
            f"{summary(times_s):.2f} s"
            for times_s in ([one.first_write_s for one in rounds], [one.longest_pause_s for one in rounds])
            for summary in (statistics.median, max)
        ]
        elections = sum(one.further_elections for one in rounds)
        rate = statistics.mean(one.writes_per_s for one in rounds)
        lines.append(f"| {server} | {' | '.join(cells)} | {elections} | {rate:.0f} |")
    return "\n".join(lines) + "\n"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, choices=range(1, 11), default=3)
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of the fault in each round")
    parser.add_argument("--loss", type=float, default=0.1, help="probability that a packet is lost")
    parser.add_argument("--large-bytes", type=int, default=30_000, help="size of every fourth value")
    parser.add_argument(
        "--checkout", type=Path, action="append", default=[], help="also measure this checkout's members"
    )
    parser.add_argument("--out", type=Path, default=Path(__file__).parents[3] / "build" / "bench")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    commands = SERVERS | {str(checkout): command_of(checkout) for checkout in given.checkout}
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        return start_inside([*sys.argv, "--inside"])
    # The first process of a PID namespace receives only signals for which it has a handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network = Network()
    results: dict[str, list[Round]] = {server: [] for server in commands}
    for number in range(given.rounds):
        rounds = asyncio.run(run_round(commands, network, number, given))
        for server, result in zip(commands, rounds, strict=True):
            results[server].append(result)
            say(f"round {number + 1}, {server}: {result}")
    table = markdown(results)
    print(table)
    given.out.mkdir(parents=True, exist_ok=True)
    (given.out / "packet_loss.md").write_text(table)
    return 0


if __name__ == "__main__":
    sys.exit(main())
