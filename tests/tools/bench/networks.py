"""Compares kvcluster with etcd between zones and regions, on wires with real delay, loss and queues.

``kvtest.wan.scenarios`` has the scenarios. `follower` differs: members are 1 ms apart and use the real disk,
and etcd's benchmark is the client. It fails if a client sees a stale answer, if a burst deposes our leader,
if we give up a snapshot, or if we reach less than 0.8 times etcd's rate with packet loss.

It needs root, iptables, ping, vde-switch, vde-wirefilter and the programs of `tests/tools/kube/kube build`.
"""

import argparse
import asyncio
import json
import os
import shlex
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import etcd_benchmark
from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.wan.scenarios import SCENARIOS, Figures, play
from kvtest.wan.sites import TOOLS
from servers import command_for, running_cluster
from vs_etcd import let_the_first_lead, say, wait_for_write

TITLES = {name: scenario.title for name, scenario in SCENARIOS.items()} | {"follower": "a round trip of 1 ms"}
#: In these scenarios, our first figure must reach MIN_RATIO times etcd's.
COMPARED = ("loss", "snapshot")
MIN_RATIO = 0.8
#: Our figures whose names begin like this must be 0.
NEVER = ("elections", "transfers")


def through_a_follower(command: list[str], directory: Path, share: float) -> Figures:
    network, hosts = Network(), ["m0", "m1", "m2"]
    with running_cluster(shlex.join(command), 3, directory / "m", network=network) as cluster:
        network.move_apart(hosts, 0.001)
        wait_for_write(cluster)
        let_the_first_lead(cluster)
        time.sleep(2)  # for the control connections

        def rate(member: int, work: str, total: int) -> float:
            arguments = f"--conns=1 --clients=1 {work} --total={round(total * share)}"
            return etcd_benchmark.run(cluster.only(member), arguments, network.inside(hosts[member]))["per_s"]

        put = "put --val-size=256"
        figures = {"one client's puts a second through a follower": rate(1, put, 1500)}
        for member, name in (0, "the leader"), (2, "the other follower"):
            with ThreadPoolExecutor() as pool:
                writer = pool.submit(rate, 1, put, 1500)
                figures[f"beside it, reads a second through {name}"] = rate(member, "range foo", 1000)
                writer.result()
        return figures


def measure_inside(name: str, command: list[str], directory: Path, share: float) -> None:
    async def on_wires() -> None:
        (directory / "figures").write_text(json.dumps(await play(name, command, share)))
        os._exit(0)  # the members and wires end with this process

    if name in SCENARIOS:
        asyncio.run(on_wires())
    else:
        (directory / "figures").write_text(json.dumps(through_a_follower(command, directory, share)))


def measure(name: str, command: list[str], share: float) -> Figures:
    """Return no figures if the scenario fails."""
    with tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp") as directory:
        if start_inside([__file__, "--inside", json.dumps([name, command, directory, share])]):
            return {}
        return json.loads(Path(directory, "figures").read_text())


def problems_of(name: str, medians: dict[str, Figures], our_rounds: list[Figures]) -> list[str]:
    if not all(our_rounds):
        return [f"{name}: a round has failed"]
    problems = [
        f"{name}: {row}: {figure}"
        for figures in our_rounds
        for row, figure in figures.items()
        if row.startswith(NEVER) and figure
    ]
    if name in COMPARED and "etcd" in medians:
        row, ours = next(iter(medians["ours"].items()))
        if not medians["etcd"]:
            problems.append(f"{name}: etcd has failed, so there is no comparison")
        elif ours < MIN_RATIO * medians["etcd"][row]:
            problems.append(f"{name}: {row}: {ours / medians['etcd'][row]:.2f} times etcd's")
    return problems


def medians_of(rounds: list[Figures]) -> Figures:
    samples = defaultdict(list)
    for figures in rounds:
        for row, figure in figures.items():
            samples[row].append(figure)
    return {row: statistics.median(each) for row, each in samples.items()}


def shown(figure: float | None) -> str:
    return "failed" if figure is None else f"{figure:,.0f}" if figure >= 10 else f"{figure:.2g}"


def main() -> int:
    if sys.argv[1:2] == ["--inside"]:
        name, command, directory, share = json.loads(sys.argv[2])
        measure_inside(name, command, Path(directory), share)
        return 0
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=TITLES, default=list(TITLES), metavar="SCENARIO")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--share", type=float, default=1.0, help="shorten each scenario to this share")
    parser.add_argument("--others", nargs="*", default=["etcd"], help="etcd, commits or checkouts")
    given = parser.parse_args()
    if missing := missing_tools(*TOOLS):
        parser.error(f"can't find: {', '.join(missing)}")
    servers, problems = ["ours", *given.others], []
    lines = [f"| network | figure | {' | '.join(servers)} |", "|---" * (2 + len(servers)) + "|"]
    with tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp") as folder:
        commands = {server: command_for(server, Path(folder)) for server in servers}
        for name in given.only:
            rounds: dict[str, list[Figures]] = {server: [] for server in servers}
            for _ in range(given.rounds):
                for server, command in commands.items():
                    rounds[server].append(figures := measure(name, command, given.share))
                    say(f"{name}, {server}: {'; '.join(map(shown, figures.values()))}")
            medians = {server: medians_of(each) for server, each in rounds.items()}
            problems += problems_of(name, medians, rounds["ours"])
            for row in medians["ours"]:
                cells = " | ".join(shown(each.get(row)) for each in medians.values())
                lines.append(f"| {TITLES[name]} | {row} | {cells} |")
    print(*lines, *problems, sep="\n")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
