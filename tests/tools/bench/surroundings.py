"""Measures kvcluster and etcd 3.7 in production's conditions, one scenario at a time.

    python tests/tools/bench/surroundings.py [--rounds N] [--volume-mib N] [SCENARIO ...]

The Go files in surroundings/ describe the scenarios. They need root, FUSE, loop devices, cgroup
version 1 and 10 GiB of memory. Their traffic stays in a network namespace of their own.

The table has the medians of all rounds, but the sums of what should never happen. When you read it:

- In `filled`, etcd gets the same objects with a larger quota, which its pages need.
- `first-list` includes the rest of the last compaction. Freeing its space waits for the list.
- In `cold`, a watched deletion updates the index, and writes a tombstone and an event, for each key. Reading
  the events from disk in batches gains nothing in a whole member.
"""

import argparse
import os
import shlex
import statistics
import subprocess
import tempfile
from collections import defaultdict
from pathlib import Path

import control_plane
from servers import SERVERS
from vs_etcd import say

SCENARIOS = ("cold", "large", "storm", "filled", "lists", "first-list")
SUMMED = ("elections", "watches that were closed", "members that were killed")
_HERE = Path(__file__).absolute().parent

Figures = dict[str, float]


def build(directory: Path) -> Path:
    """Compile the scenarios in the module of the Go client's tests, which has all their dependencies."""
    program = directory / "surroundings"
    command = ["go", "build", "-o", program, *sorted(_HERE.glob("surroundings/*.go"))]
    subprocess.run(
        command, cwd=_HERE.parents[1] / "system/compat/go", env=os.environ | {"CGO_ENABLED": "0"}, check=True
    )
    return program


def run(program: Path, scenario: str, server: str, *flags: str) -> Figures:
    """Return a scenario's figures. If etcd doesn't get to its end, some are missing."""
    command = [program, *flags, scenario, *shlex.split(SERVERS[server])]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=server == "ours")
    return {row: float(figure) for row, figure in (line.split("\t") for line in done.stdout.splitlines())}


def first_list(directory: Path, server: str) -> Figures:
    parser = argparse.ArgumentParser()
    control_plane.add_load_options(parser)
    load = parser.parse_args(["--pod-bytes=3000"])
    figures, problem = control_plane.run_round(SERVERS[server], control_plane.build(directory), load)
    if not figures or (problem and server == "ours"):
        raise SystemExit(f"{server}: {problem}")
    return {control_plane.FIRST_LIST: figures[control_plane.FIRST_LIST]}


def run_round(program: Path, scenario: str, volume_mib: int) -> dict[str, Figures]:
    found: dict[str, Figures] = {"etcd": {}, "ours": {}}
    for server, figures in found.items():
        if scenario == "first-list":
            figures |= first_list(program.parent, server)
        elif scenario == "filled":
            flags = [f"-volume-mib={volume_mib}", f"-roomy={server == 'etcd'}"]
            for percent in 30, 60, 80:
                figures |= run(program, scenario, server, f"-percent={percent}", *flags)
        elif scenario == "cold":
            figures |= run(program, scenario, server, f"-load-after={found['etcd'].get('start, s', 0)}s")
        else:
            figures |= run(program, scenario, server)
    return found


def table_rows(scenario: str, rounds: list[dict[str, Figures]]) -> list[str]:
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: {"ours": [], "etcd": []})
    for found in rounds:
        for server in "ours", "etcd":
            for row, figure in found[server].items():
                samples[row][server].append(figure)
    lines = []
    for row, by_server in samples.items():
        combine = sum if row in SUMMED else statistics.median
        ours, etcd = (combine(figures) if figures else None for figures in by_server.values())
        ratio = f"{ours / etcd:.2f}" if etcd and row not in SUMMED else ""
        lines.append(f"| {scenario} | {row} | {_shown(ours)} | {_shown(etcd)} | {ratio} |")
    return lines


def _shown(figure: float | None) -> str:
    return "failed" if figure is None else f"{figure:,.0f}" if figure >= 20 else f"{figure:.3g}"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", default=SCENARIOS, help=", ".join(SCENARIOS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--volume-mib", type=int, default=1024, help="for the scenario filled; at most 8192")
    given = parser.parse_args()
    if unknown := set(given.scenarios) - set(SCENARIOS):
        parser.error(f"there is no scenario {min(unknown)}; choose from {', '.join(SCENARIOS)}")
    print("| scenario | | kvcluster | etcd | ratio |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir="/var/tmp") as directory:
        program = build(Path(directory))
        for scenario in given.scenarios:
            rounds = []
            for number in range(1, given.rounds + 1):
                rounds.append(run_round(program, scenario, given.volume_mib))
                for server, figures in rounds[-1].items():
                    say(f"{scenario}, round {number}, {server}: {'; '.join(map(_shown, figures.values()))}")
            print(*table_rows(scenario, rounds), sep="\n", flush=True)


if __name__ == "__main__":
    main()
