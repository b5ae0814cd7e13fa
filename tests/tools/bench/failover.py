"""Measures how long writes pause when the leader is lost, and counts the elections that split.

The leader is killed with `kill -9`, or its host falls silent. A Go client puts through the two followers. The
pause ends with the first success of a put that began after the fault. All servers run at the same time. It
needs root, iptables and Go.
"""

import argparse
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.days.site import Site, build_clients
from kvtest.waiting import wait_until
from servers import SERVERS, command_for


class Case(NamedTuple):
    title: str
    hurt: Callable[[Site], None]
    #: Puts in a second.
    rate: int = 100
    #: Whether the client starts only after the fault.
    is_idle: bool = False
    round_trips_ms: tuple[int, ...] = (0,)


CASES = {
    "killed": Case("killed", lambda site: site.members[0].kill(), round_trips_ms=(0, 30, 80)),
    "silent": Case("silent, idle", lambda site: site.unplug(0), is_idle=True),
    "silent-busy": Case("silent, 260 puts a second", lambda site: site.unplug(0), rate=260),
}


def lose_leader(site: Site, case: Case) -> tuple[float, bool]:
    """Return the pause, and whether the election took more than one term."""
    site.settle()
    time.sleep(1.5)  # for the control connections
    term = site.members[1].status().raftTerm
    start_client = partial(site.client, "writer", [1, 2], work="put", rate=case.rate)
    if not case.is_idle:
        client = start_client()
        wait_until(lambda: site.records("writer"), "the client writes")
    time.sleep(0.2 + 0.1 * random.random())  # any phase of a tick
    begun_s = time.time()
    case.hurt(site)
    lost_s = time.time()
    if case.is_idle:
        client = start_client()

    def successes_s() -> list[float]:
        time.sleep(0.3)  # polling would take CPU time from the election
        return [each.ended_s for each in site.records("writer") if each.is_good and each.begun_s > lost_s]

    pause_s = min(wait_until(successes_s, "a write after the fault")) - begun_s
    client.kill()
    is_split = site.members[1].status().raftTerm > term + 1
    site.plug(0)
    return pause_s, is_split


def measure(case: Case, rounds: int, site: Site) -> str:
    with site:
        pauses_s, splits = zip(*(lose_leader(site, case) for _ in range(rounds)), strict=True)
    return (
        f"{statistics.median(pauses_s):.2f} s, at most {max(pauses_s):.2f} s; {sum(splits)} of {rounds} split"
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--former", nargs="+", default=[], help="commits or checkouts to measure too")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        build_clients()
        return start_inside([*sys.argv, "--inside"])
    network = Network()
    with tempfile.TemporaryDirectory() as folder:
        commands = {Path(each).name: command_for(each, Path(folder)) for each in (*SERVERS, *given.former)}
        for number, case in enumerate(map(CASES.__getitem__, given.only)):
            sites: dict[str, Site] = {}
            for round_trip_ms in case.round_trips_ms:
                for server, command in commands.items():
                    site = Site(network, Path(folder, f"c{number}s{len(sites)}"), command)
                    sites[f"{case.title}, round trips of {round_trip_ms} ms, {server}"] = site
                    if round_trip_ms:
                        network.move_apart([member.name for member in site.members], round_trip_ms / 1000)
            with ThreadPoolExecutor(len(sites)) as pool:
                results = pool.map(partial(measure, case, given.rounds), sites.values())
                for title, result in zip(sites, results, strict=True):
                    print(f"{title}: {result}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
