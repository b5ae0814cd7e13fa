"""Lets the same Go clients live through the same day on etcd, on earlier releases and on this checkout.

It fails where a client fares clearly worse here, unless docs/differences.md names that trade or known
defect. The days and the margins are in kvtest/days. Every day gets new clusters, and all servers run at the
same time. A day that fails with fewer than three rounds gets three. It prints the medians, and keeps every
count and log in build/bench/days. It needs root, iptables and Go.

One client has all endpoints, one has only the failing member, and one reaches that over loopback. Each
second, a client sends each of its members a put of 2 kB and a linearizable read with timeouts of 5 s, a
serializable read with 1 s, and a lock with 0.5 s (5 s in the bulk load). It also watches, holds a lock on a
lease of 15 s, and waits in the Lock service behind a holder that lets go after the repair. It must recover
within 15 s of the repair.

Calls from 5 s before the repair until the recovery don't count, because the repair might still save them. If
the leader is stopped or killed, all count. A *late write* lands after its client has given up. A lock is
*orphaned* if its call has failed and the key is still there.

``make bench NAME=sick ONLY=killed PLANT=5`` delays our failover by 5 s, and the comparison must then fail.
"""

import argparse
import json
import os
import shutil
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.days.days import CALLS, DAYS, live, with_slow_failover
from kvtest.days.site import Site, build_clients
from kvtest.days.verdict import findings
from kvtest.released.checkouts import RELEASES
from kvtest.waiting import DEADLINE_S
from servers import command_for
from vs_etcd import say

OUT = Path(__file__).absolute().parents[3] / "build" / "bench" / "days"
SUBJECT = "kvcluster"
#: Clusters take the most CPU time while they start, so the days begin at least this far apart.
STAGGER_S = 12
COLUMNS = {
    "lease": "lost leases",
    "watch": "ended watches",
    "wait": "failed waiters",
    "orphan": "orphaned locks",
    "late": "late writes",
    "recovery_s": "seconds to recover",
}


def run_inside(name, directory, commands, failover_s):
    network, together = Network(), threading.Barrier(len(commands), timeout=DEADLINE_S)
    days = [
        with_slow_failover(DAYS[name], failover_s) if failover_s and server == SUBJECT else DAYS[name]
        for server in commands
    ]
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        sites = [
            stack.enter_context(Site(network, directory / f"s{at}", words, has_slow_disks=day.has_slow_disks))
            for at, (day, words) in enumerate(zip(days, commands.values(), strict=True))
        ]
        counts = dict(zip(commands, pool.map(partial(live, together=together), days, sites), strict=True))
    for site in sites:
        for member in site.members:
            shutil.rmtree(member.data_dir)
    (directory / "counts.json").write_text(json.dumps(counts))


def run_rounds(names, rounds, commands, given):
    starting = threading.Lock()

    def run(name, number):
        directory = OUT / f"{name}.{number}"
        directory.mkdir(parents=True)
        starting.acquire()
        threading.Timer(STAGGER_S, starting.release).start()
        say(f"{time.strftime('%X')} {directory.name}")
        inside = ["--inside", name, str(directory), json.dumps(commands)]
        if start_inside([__file__, *inside, f"--plant-failover={given.plant_failover}"]):
            raise SystemExit(f"the day {name} broke off: see {directory}")

    with ThreadPoolExecutor(given.jobs) as pool:
        list(pool.map(lambda turn: run(*turn), [(name, number) for number in rounds for name in names]))


def medians(name):
    def of(values):
        if isinstance(values[0], dict):
            return {key: of([each[key] for each in values]) for key in values[0]}
        return statistics.median(values)

    return of([json.loads(file.read_text()) for file in OUT.glob(f"{name}.*/counts.json")])


def rows(name):
    for server, clients in medians(name).items():
        own = clients.values()
        columns = [[sum(each[kind] for kind in (*CALLS, "bulk", "strict")) for each in own]]
        columns += [[each[count] for each in own] for count in COLUMNS]
        puts = "{put:.0f}, until {until_s:.0f} s".format(**clients["all"])
        cells = [" / ".join(f"{value:.0f}" for value in column) for column in columns]
        yield f"| {DAYS[name].title if server == SUBJECT else ''} | {server} | {puts} | {' | '.join(cells)} |"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, choices=range(1, 6), default=1)
    parser.add_argument("--only", nargs="+", choices=DAYS, default=list(DAYS))
    parser.add_argument("--former", nargs="+", default=RELEASES[-1:], help="commits or checkouts")
    parser.add_argument("--subject", default="ours", help="a commit or checkout to judge instead of this one")
    parser.add_argument("--jobs", type=int, default=max(os.cpu_count() // 2, 1), help="days at once")
    parser.add_argument(
        "--plant-failover",
        type=float,
        default=0,
        metavar="SECONDS",
        help="delay the subject's next election; with `--only killed`, 5 must fail the comparison",
    )
    parser.add_argument("--inside", nargs=3, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if given.inside:
        name, directory, commands = given.inside
        return run_inside(name, Path(directory), json.loads(commands), given.plant_failover)
    for name in given.only:
        for earlier in OUT.glob(f"{name}.*"):
            shutil.rmtree(earlier)
    build_clients()
    with tempfile.TemporaryDirectory() as folder:
        servers = {SUBJECT: given.subject, "etcd": "etcd"} | {
            Path(each).name: each for each in given.former if each != given.subject
        }
        commands = {name: command_for(server, Path(folder)) for name, server in servers.items()}
        run_rounds(given.only, range(given.rounds), commands, given)
        doubtful = [name for name in given.only if findings(name, medians(name), SUBJECT)]
        run_rounds(doubtful, range(given.rounds, 3), commands, given)
    titles = ["day", "server", "failed puts", "failed calls", *COLUMNS.values()]
    print(f"| {' | '.join(titles)} |")
    print("|---" * len(titles) + "|", *(row for name in given.only for row in rows(name)), sep="\n")
    worse = [line for name in doubtful for line in findings(name, medians(name), SUBJECT)]
    print("", *worse or ["No client is clearly worse off."], sep="\n")
    return int(bool(worse))


if __name__ == "__main__":
    sys.exit(main())
