"""Compares kvnode with etcd 3.7 as the number of keys, clients, watchers, leases and so on grows.

    python tests/tools/bench/bench.py [--full] [--sweeps NAME,...] [--at X,...] [--keep]

Each sweep runs with etcd and then with kvnode, never with both at once. Every point is printed when it is
done. If one fails, the reason is printed and the others continue. The results are written to results.json,
results.md and results.svg.

``--sweeps keys`` runs one sweep, and ``--sweeps keys --at 1000000`` only one size of it. With --keep, the
files keep the results of earlier runs, so the sweeps can run one by one.

It needs the programs of ``tests/tools/kube/kube build``. All traffic stays on 127.0.0.1.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import kubernetes_sweeps
import layers
import report
import sweeps
import uvloop
from kvnode.cli.allocator import keep_freed_memory
from servers import PROGRAMS, SERVERS
from sweeps import FULL, QUICK, Measured, Sizes

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True, slots=True)
class Sweep:
    """A sweep and its title."""

    title: str
    grows: str
    """The field of ``Sizes`` with its sizes."""
    run: Callable[[str, Path, Sizes], AsyncGenerator[Measured, None]]


SWEEPS = {
    "clients": Sweep("clients, etcd's benchmark", "clients", sweeps.clients),
    "clients-tls": Sweep("clients over TLS, etcd's benchmark", "clients", sweeps.clients_over_tls),
    "clients-own-load": Sweep("clients, own load", "clients", sweeps.clients_own_load),
    "keys": Sweep("keys", "keys", sweeps.keys),
    "values": Sweep("value bytes", "values", sweeps.values),
    "objects": Sweep("objects of 20 kB", "objects", kubernetes_sweeps.objects),
    "kubelets": Sweep("nodes that renew their leases", "kubelets", kubernetes_sweeps.kubelets),
    "lists": Sweep("listed objects of 5 kB", "lists", kubernetes_sweeps.lists),
    "listed-keys": Sweep("listed keys", "listed_keys", kubernetes_sweeps.listed_keys),
    "pods": Sweep("pods", "pods", kubernetes_sweeps.pods),
    "steady-puts": Sweep("seconds of puts of 1 kB", "steady_s", kubernetes_sweeps.steady_puts),
    "steady-renewals": Sweep("seconds of renewals", "steady_s", kubernetes_sweeps.steady_renewals),
    "steady-watched": Sweep("seconds of watched renewals", "steady_s", kubernetes_sweeps.steady_watched),
    "steady-objects": Sweep("seconds of changing objects", "steady_s", kubernetes_sweeps.steady_objects),
    "members": Sweep("members", "members", sweeps.members),
    "connections": Sweep("connections", "connections", sweeps.connections),
    "watchers-one-key": Sweep("watchers of one key", "watchers", sweeps.watchers_of_one_key),
    "watchers-many-keys": Sweep("watchers of 10,000 keys", "watchers", sweeps.watchers_of_many_keys),
    "leases": Sweep("leases", "leases", sweeps.leases),
    "long-work": Sweep("long work", "long_work", sweeps.long_work),
    "deletion": Sweep("deletion", "deletion", sweeps.deletion),
    "long-work-objects": Sweep("long work on objects", "long_work_objects", kubernetes_sweeps.long_work),
    "long-work-alone": Sweep(
        "long work on one member", "long_work_objects", kubernetes_sweeps.long_work_alone
    ),
}


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


async def points(sweep: Sweep, command: str, sizes: Sizes) -> AsyncGenerator[report.Point, None]:
    """Run a sweep with one server. After a point that fails, it continues with a new cluster."""
    remaining: tuple[int, ...] = getattr(sizes, sweep.grows)
    while remaining:
        rest = replace(sizes, **{sweep.grows: remaining})
        try:
            with tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir="/var/tmp") as directory:
                async with aclosing(sweep.run(command, Path(directory), rest)) as measured:
                    async for x, figures in measured:
                        yield report.Point(sweep.title, x, figures)
                        remaining = remaining[1:]
        except Exception as error:  # Hours of other measurements must not be lost.
            reason = " ".join(f"{type(error).__name__}: {error}".split())
            yield report.Point(sweep.title, remaining[0], {}, reason)
            remaining = remaining[1:]


async def measure(
    names: list[str],
    servers: list[str],
    sizes: Sizes,
    results: report.Results,
    out: Path,
    about: dict[str, Any],
) -> None:
    """Run the sweeps with each server and write the results after each."""
    for name in names:
        for server in servers:
            begun_s = time.monotonic()
            async with aclosing(points(SWEEPS[name], SERVERS[server], sizes)) as measured:
                async for point in measured:
                    say(report.line(server, point))
                    results[server].append(point)
            say(f"{name:20} {server:6} {time.monotonic() - begun_s:6.1f} s")
            report.write(results, out, about)


def kept(out: Path, names: list[str]) -> report.Results:
    """Return the earlier results of all other sweeps."""
    if not (out / "results.json").exists():
        return {server: [] for server in SERVERS}
    before, _ = report.read(out / "results.json")
    replaced = {SWEEPS[name].title for name in names}
    return {server: [point for point in before[server] if point.sweep not in replaced] for server in SERVERS}


async def profile_leader() -> str:
    with tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir="/var/tmp") as directory:
        return layers.shown(await layers.profile(SERVERS["ours"], Path(directory)))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--full", action="store_true", help="up to 1,000,000 keys, which takes an hour")
    parser.add_argument("--sweeps", default=",".join(SWEEPS), help="the sweeps to run, separated by commas")
    parser.add_argument("--at", help="the numbers of keys, clients, ... to measure, separated by commas")
    parser.add_argument("--load-s", type=float, help="the duration of each load")
    parser.add_argument("--retention-s", type=int, help="how much history the steady loads keep")
    parser.add_argument("--rate", type=int, default=0, help="the most writes per second of the steady loads")
    parser.add_argument("--objects", type=int, help="how many objects steady-objects stores")
    parser.add_argument("--only", choices=SERVERS, help="measure only this server")
    parser.add_argument("--keep", action="store_true", help="keep the earlier results of other sweeps")
    parser.add_argument("--out", type=Path, default=ROOT / "build" / "bench")
    parser.add_argument("--no-profile", action="store_true", help="without py-spy")
    given = parser.parse_args()
    names = [name for name in given.sweeps.split(",") if name]
    if unknown := [name for name in names if name not in SWEEPS]:
        parser.error(f"no such sweep: {', '.join(unknown)}; there are {', '.join(SWEEPS)}")
    if not (PROGRAMS / "etcd37").exists():
        sys.exit("build etcd and its benchmark first: tests/tools/kube/kube build")
    about = {
        "machine": report.machine(),
        "when": time.strftime("%Y-%m-%d"),
        "sizes": "full" if given.full else "quick",
        "load_average_before": os.getloadavg(),
    }
    sizes = replace(FULL if given.full else QUICK, rate_per_s=given.rate)
    if given.at:
        exactly = tuple(int(x) for x in given.at.split(","))
        sizes = replace(sizes, **{SWEEPS[name].grows: exactly for name in names})
    if given.load_s:
        sizes = replace(sizes, load_s=given.load_s)
    if given.retention_s:
        sizes = replace(sizes, retention_s=given.retention_s)
    if given.objects:
        sizes = replace(sizes, objects=(given.objects,))
    keep_freed_memory()  # or lists would mostly measure this client's page faults
    results: report.Results = kept(given.out, names) if given.keep else {server: [] for server in SERVERS}
    uvloop.run(
        measure(names, [given.only] if given.only else list(SERVERS), sizes, results, given.out, about)
    )
    report.write(results, given.out, about)
    report.plot(results, given.out / "results.svg")
    tables = (given.out / "results.md").read_text()
    if not given.no_profile:
        tables += "\n" + uvloop.run(profile_leader())
        (given.out / "results.md").write_text(tables)
    print(tables)
    sys.exit(1 if any(point.failed for point in results["ours"]) else 0)


if __name__ == "__main__":
    main()
