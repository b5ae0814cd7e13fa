"""Counts the calls that fail while one of three members is half alive.

    python tests/tools/bench/sick_members.py [--rounds N] [--seconds S]

Each member has a network namespace, as in ``make chaos``. One Go client has all three endpoints;
steady_clients/main.go says what it does. Every fault gets new clusters, and both servers run at the same
time. It prints the medians, and writes them to sick_members.md. It needs root, iptables and Go.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.programs import build_go_client
from servers import SERVERS, Cluster, running_cluster
from vs_etcd import let_the_first_lead, say, wait_for_write

OUT = Path(__file__).absolute().parents[3] / "build" / "bench"
PROGRAM = OUT / "steady-clients"
TO_PEER_PORT, LARGE = "-p tcp --dport 2380", "-m length --length 1401:65535"
#: The links that drop packets, from and to, and which packets. Member 0 leads.
FAULTS = {
    "the leader and a follower can't reach each other": ("01 10", ""),
    "a follower's peer port is closed": ("01 21", TO_PEER_PORT),
    "a follower can't connect to its peers": ("10 12", TO_PEER_PORT),
    "a follower loses large packets": ("01 10 21 12", LARGE),
    "the leader's large packets get lost": ("01 02", LARGE),
    "a follower is cut off from both peers": ("01 10 21 12", ""),
}
#: The members open their control connections a second after the main ones.
WARM_UP_S = 3


def measure(cluster: Cluster, network: Network, fault: str, seconds: int) -> tuple[int, float]:
    """Return the failed calls, and how long after the fault the last one began."""
    wait_for_write(cluster)
    let_the_first_lead(cluster)
    links, packets = FAULTS[fault]
    with subprocess.Popen([PROGRAM, "1", ",".join(cluster.endpoints)], stdout=subprocess.PIPE) as client:
        time.sleep(WARM_UP_S)
        begun_s = time.time()
        for sender, receiver in links.split():
            network.drop(cluster.directory.name + receiver, [cluster.directory.name + sender], only=packets)
        time.sleep(seconds)
        client.kill()
        totals = json.loads(client.communicate()[0].splitlines()[-1])
    assert totals["written"]
    return totals["failed"], max(totals["failed_s"] - begun_s, 0)


def run_round(network: Network, name: str, fault: str, seconds: int) -> list[tuple[int, float]]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack, ThreadPoolExecutor() as pool:
        clusters = [
            stack.enter_context(running_cluster(command, 3, Path(folder, f"{name}c{at}m"), network=network))
            for at, command in enumerate(SERVERS.values())
        ]
        return list(pool.map(lambda cluster: measure(cluster, network, fault, seconds), clusters))


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, choices=range(1, 6), default=3)
    parser.add_argument("--seconds", type=int, default=25, help="duration of each fault")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        OUT.mkdir(parents=True, exist_ok=True)
        build_go_client(PROGRAM, Path(__file__).absolute().with_name("steady_clients") / "main.go")
        return start_inside([*sys.argv, "--inside"])
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network = Network()
    lines = [f"| fault | {' | '.join(SERVERS)} |", "|---" * (len(SERVERS) + 1) + "|"]
    for at, fault in enumerate(FAULTS):
        rounds = [run_round(network, f"f{at}r{turn}", fault, given.seconds) for turn in range(given.rounds)]
        say(f"{fault}: {rounds}")
        medians = [map(statistics.median, zip(*own, strict=True)) for own in zip(*rounds, strict=True)]
        cells = [f"{failed:.0f}, until {last_s:.0f} s" for failed, last_s in medians]
        lines.append(f"| {fault} | {' | '.join(cells)} |")
    print(*lines, sep="\n")
    (OUT / "sick_members.md").write_text("\n".join(lines) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
