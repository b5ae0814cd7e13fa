"""Measures kvcluster and etcd 3.7 under the traffic of Kubernetes' API servers.

    python tests/tools/bench/control_plane.py [--rounds N] [--pods N] [--pod-bytes N] [--mix VERSION]
        [--checkout DIR ...]

api_servers/main.go sends the traffic, and describes its mix and the phases. In each round, each server gets a
new cluster of three members with mutual TLS. It prints the medians of all rounds, and writes them to
control_plane.md. The exit status is 1 if a request to our members failed, or a watcher missed a change.

Bytes and requests to the disk are those of the whole device, so nothing else should write to it. A process's
own count is too high where the kernel caches files in large pages. With small objects, most of those bytes
come from the log's short fsyncs: each writes its last page again, and zeros are written ahead for speed.

It needs Go, and ``tests/tools/kube/kube build etcd37``. All traffic stays on 127.0.0.1.
"""

import argparse
import json
import math
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from kvtest.programs import build_go_client
from servers import SERVERS, Cluster, MemberEndedError, command_of, running_cluster
from vs_etcd import say

ETCD, OURS = "etcd 3.7", "kvcluster"
#: As kubeadm sets it.
FLAGS = "--watch-progress-notify-interval=5s"
FIRST_LIST = "a first list of all pods: its member's CPU, ms"
_HERE = Path(__file__).absolute().parent
_ALL_THREADS = "the same: leader's CPU per request, all threads, µs"
_MAIN_THREAD = "the same: its main thread, µs"


class Usage(NamedTuple):
    """What the members have used since their start, or in a phase."""

    all_cpu_s: float
    leader_cpu_s: float
    main_thread_cpu_s: float
    #: For each member.
    disk_requests: float
    disk_bytes: float


def build(directory: Path) -> Path:
    return build_go_client(directory / "api-servers", _HERE / "api_servers/main.go")


def device_writes(directory: Path) -> tuple[float, float]:
    """Return the requests and bytes that a directory's disk has written. NaN if it has no single disk."""
    subprocess.run(["sync", "--file-system", directory], check=True)
    device = directory.stat().st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not counts.exists():
        return math.nan, math.nan
    fields = counts.read_text().split()
    return int(fields[4]), int(fields[6]) * 512


class Run:
    """One cluster and its clients."""

    def __init__(self, cluster: Cluster, clients: subprocess.Popen[str]) -> None:
        self._cluster, self._clients = cluster, clients
        #: The clients' latest report.
        self.report: dict[str, Any] = {}
        self.ask("leader")
        self.first_term = self.report["term"]

    def ask(self, phase: str, seconds: int = 0) -> None:
        assert self._clients.stdin is not None
        assert self._clients.stdout is not None
        print(phase, seconds, file=self._clients.stdin, flush=True)
        answer = self._clients.stdout.readline()
        self._cluster.check_alive()
        if not answer:
            raise SystemExit(f"the clients have ended in the phase {phase!r}")
        self.report = json.loads(answer)

    def measure(self, phase: str, seconds: int) -> Usage:
        leader = self.report["leader"]
        before = self._usage(leader)
        self.ask(phase, seconds)
        return Usage(*(now - then for now, then in zip(self._usage(leader), before, strict=True)))

    def _usage(self, leader: int) -> Usage:
        cluster = self._cluster
        cpu_s = cluster.all_cpu_s(), cluster.cpu_s(leader), cluster.main_thread_cpu_s(leader)
        requests, size_bytes = device_writes(cluster.directory)
        return Usage(*cpu_s, requests / 3, size_bytes / 3)


@contextmanager
def running_clients(program: Path, cluster: Cluster, given: argparse.Namespace) -> Iterator[Run]:
    sizes = [f"--nodes={given.nodes}", f"--pods={given.pods}", f"--pod-bytes={given.pod_bytes}"]
    command = [str(program), *cluster.client_flags, *sizes, f"--mix={given.mix}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
        try:
            yield Run(cluster, clients)
        finally:
            clients.kill()


def figures_of(cluster: Cluster, run: Run, given: argparse.Namespace) -> dict[str, float]:
    """Go through the phases, and return the rows of the table."""
    used, report = run.measure("rest", given.rest_s), run.report
    rest = {
        "at rest: CPU of all members, % of a core": 100 * used.all_cpu_s / report["seconds"],
        "the same: leader's memory, MiB": cluster.resident_bytes(report["leader"]) / 2**20,
        "the same: its anonymous memory, MiB": cluster.heap_bytes(report["leader"]) / 2**20,
    }
    run.ask("fill")
    used, report = run.measure("held", given.held_s), run.report
    held = {
        f"at the rate of {given.nodes:,} nodes: requests/s": report["requests"] / report["seconds"],
        "the same: p99 of a write, ms": report["write_p99_ms"],
        "the same: p99 of a get, ms": report["get_p99_ms"],
        "the same: leader's main thread, % busy": 100 * used.main_thread_cpu_s / report["seconds"],
        "the same: written to disk, times the payload": used.disk_bytes / report["payload_bytes"],
        "the same: IOPS of a member": used.disk_requests / report["seconds"],
    }
    used, report = run.measure("highest", given.highest_s), run.report
    highest = {
        "highest rate, requests/s": report["requests"] / report["seconds"],
        _ALL_THREADS: 1e6 * used.leader_cpu_s / report["requests"],
        _MAIN_THREAD: 1e6 * used.main_thread_cpu_s / report["requests"],
        "the same: p99 from a write to its watchers, ms": report["watch_p99_ms"],
    }
    before_s = cluster.cpu_s(0)
    run.ask("list")
    return highest | held | rest | {FIRST_LIST: 1000 * (cluster.cpu_s(0) - before_s)}


def run_round(command: str, program: Path, given: argparse.Namespace) -> tuple[dict[str, float], str]:
    """Return the figures of a new cluster, and what went wrong, if anything."""
    try:
        with (
            tempfile.TemporaryDirectory(dir=program.parent) as directory,
            running_cluster(command, 3, Path(directory), FLAGS, is_tls=True) as cluster,
            running_clients(program, cluster, given) as run,
        ):
            figures = figures_of(cluster, run, given)
    except MemberEndedError as error:
        return {}, str(error)
    counts = {
        "errors": run.report["failed"],
        "missing events": run.report["missing"],
        "elections": run.report["term"] - run.first_term,
    }
    return figures, ", ".join(f"{count} {what}" for what, count in counts.items() if count)


def markdown(rounds: dict[str, list[dict[str, float]]], mix: str) -> str:
    """Return the table of the medians, with kvcluster's ratio to each other server."""
    medians = {
        server: {row: statistics.median(each[row] for each in figures) for row in figures[0]}
        for server, figures in rounds.items()
    }
    # etcd has no main thread.
    medians[ETCD] = {row: figure for row, figure in medians[ETCD].items() if "main thread" not in row}
    for server in medians.keys() - {ETCD}:
        cores = medians[ETCD][_ALL_THREADS] / medians[server][_MAIN_THREAD]
        medians[server]["cores that etcd needs to match the main thread"] = cores
    ours = medians.pop(OURS)
    heads = [OURS, *(head for server in medians for head in (server, "ratio"))]
    lines = [f"| traffic of Kubernetes {mix} | {' | '.join(heads)} |", "|---" * (len(heads) + 1) + "|"]
    for row, own in ours.items():
        cells = [_shown(own)]
        for figures in medians.values():
            other = figures.get(row)
            cells += [_shown(other), f"{own / other:.2f}"] if other else ["", ""]
        lines.append(f"| {row} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def _shown(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 20 else f"{figure:.1f}"


def add_load_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--pods", type=int, default=20_000)
    parser.add_argument("--pod-bytes", type=int, default=10_000)
    parser.add_argument("--mix", choices=("1.38", "1.37"), default="1.38", help="the version of Kubernetes")
    for phase, seconds in (("rest", 15), ("held", 45), ("highest", 20)):
        parser.add_argument(f"--{phase}-s", type=int, default=seconds, help="length of this phase")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="on the disk to measure")
    parser.add_argument("--out", type=Path, default=_HERE.parents[2] / "build" / "bench")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    add_load_options(parser)
    parser.add_argument(
        "--checkout", type=Path, action="append", default=[], help="also measure this checkout's members"
    )
    given = parser.parse_args()
    if min(value for value in vars(given).values() if isinstance(value, int)) < 1 or given.pod_bytes < 16:
        parser.error("all numbers must be positive, and --pod-bytes at least 16")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that members and their data are removed
    commands = {OURS: SERVERS["ours"], ETCD: SERVERS["etcd"]}
    commands |= {str(checkout): command_of(checkout) for checkout in given.checkout}
    rounds: dict[str, list[dict[str, float]]] = defaultdict(list)
    problems: list[tuple[str, str]] = []
    with tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir=given.directory) as directory:
        program = build(Path(directory))
        for number in range(1, given.rounds + 1):
            for server, command in commands.items():
                figures, problem = run_round(command, program, given)
                say(f"round {number}, {server}: {'; '.join(map(_shown, figures.values()))}")
                if not figures:
                    raise SystemExit(f"{server}: {problem}")
                rounds[server].append(figures)
                if problem:
                    problems.append((server, f"\nRound {number} of {server} had {problem}.\n"))
    text = markdown(rounds, given.mix) + "".join(line for _, line in problems)
    print(text)
    given.out.mkdir(parents=True, exist_ok=True)
    (given.out / "control_plane.md").write_text(text)
    return int(any(server == OURS for server, _ in problems))


if __name__ == "__main__":
    sys.exit(main())
