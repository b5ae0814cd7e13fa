"""Measures how long writes pause after `kill -9` of the leader, and counts the elections that split.

A Go client puts 100 times a second through the two followers. The pause ends with the first success of a put
that began after the kill. It needs root, iptables and Go.
"""

import argparse
import random
import shlex
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.days.site import Site, build_clients
from kvtest.waiting import wait_until
from servers import SERVERS

ROUND_TRIPS_MS = (0, 30, 80)


def kill_leader(site):
    """Return the pause, and whether the election took more than one term."""
    site.settle()
    time.sleep(1.5)  # for the control connections
    term = site.members[1].status().raftTerm
    client = site.client("writer", [1, 2], work="put", rate=100)
    wait_until(lambda: site.records("writer"), "the client writes")
    time.sleep(0.2 + 0.1 * random.random())  # any phase of a tick
    begun_s = time.time()
    site.members[0].kill()
    dead_s = time.time()

    def successes_s():
        time.sleep(0.3)  # polling would take CPU time from the election
        return [each.ended_s for each in site.records("writer") if each.is_good and each.begun_s > dead_s]

    pause_s = min(wait_until(successes_s, "a write after the kill")) - begun_s
    client.kill()
    return pause_s, site.members[1].status().raftTerm > term + 1


def measure(site, rounds):
    with site:
        pauses_s, splits = zip(*(kill_leader(site) for _ in range(rounds)), strict=True)
    return (
        f"{statistics.median(pauses_s):.2f} s, at most {max(pauses_s):.2f} s; {sum(splits)} of {rounds} split"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        build_clients()
        return start_inside([*sys.argv, "--inside"])
    network, sites = Network(), {}
    with (
        tempfile.TemporaryDirectory() as folder,
        ThreadPoolExecutor(len(ROUND_TRIPS_MS) * len(SERVERS)) as pool,
    ):
        for round_trip_ms in ROUND_TRIPS_MS:
            for server, command in SERVERS.items():
                site = Site(network, Path(folder, f"s{len(sites)}"), shlex.split(command))
                sites[f"{server}, round trips of {round_trip_ms} ms"] = site
                if round_trip_ms:
                    network.move_apart([member.name for member in site.members], round_trip_ms / 1000)
        for title, result in zip(
            sites, pool.map(lambda site: measure(site, given.rounds), sites.values()), strict=True
        ):
            print(f"{title}: {result}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
