"""Measures what readers gain and what they cost.

    python tests/tools/bench/readers.py [--rounds N] [--seconds S] [--share CORES] [--only gain|costs]

gain: linearizable reads and watch events per second of three voters, without and with three readers. Each
member is held to the same small share of a core, as if it had a slow machine of its own. This needs root.

costs: the time of the members' main threads per request, with 0, 1, 3 and 7 readers. The rate is fixed and
low, so that ten members fit on two cores and get batches of a similar size.

The clusters of a part take turns, so that other load on the machine affects them alike. It prints the medians
of all rounds, and writes them to readers.md. All traffic stays on 127.0.0.1.
"""

import argparse
import asyncio
import contextlib
import os
import signal
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import cpu_shares
import uvloop
from kvtest.processes import ClusterProcesses, MemberProcess
from load import LoadError
from reader_loads import KEY_COUNT, FanOut, Requests, Updates, connected, get, put, watch
from vs_etcd import say

READERS = (0, 1, 3, 7)
#: Of the gain: enough to keep each member busy while it waits for a leader that has used up its share.
CLIENTS, KEYS, WATCHES_PER_KEY = 4800, 10, 3600
#: Of the costs.
COST_CLIENTS, COST_RATE_PER_S, COST_WATCHES = 100, 4000, 20
_WARM_UP_S = 1.0
_ATTEMPTS = 3
# A member that waits for its CPU share must not lose the leadership for that.
_FLAGS = {"log-level": "error", "feature-level-delay": "0s", "election-timeout": "3000"}

#: The members, with the leader first.
Members = Sequence[MemberProcess]
Figures = Sequence[float]


def main_thread_s(member: MemberProcess) -> float:
    return int(Path(f"/proc/{member.pid}/task/{member.pid}/schedstat").read_text().split()[0]) / 1e9


def all_threads_s(member: MemberProcess) -> float:
    fields = Path(f"/proc/{member.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def running(readers: int, *first: Requests) -> Iterator[ClusterProcesses]:
    """Start three voters and the readers. `put` and the requests ``first`` create their keys."""

    async def fill(members: Members) -> Figures:
        async with connected(members[:1], 1) as opened:
            for requests in (put(), *first):
                await requests.run(opened, clients=COST_CLIENTS, total=KEY_COUNT)
        return []

    with (
        tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp") as directory,
        ClusterProcesses(Path(directory), 3, flags=_FLAGS) as cluster,
    ):
        measure(cluster, fill)
        cluster.add_readers(readers)
        yield cluster


def measure(cluster: ClusterProcesses, work: Callable[[Members], Awaitable[Figures]]) -> Figures:
    """Run a measurement. Repeat it if a request fails or the leader changes."""
    for _ in range(_ATTEMPTS):
        leader = cluster.leader()
        try:
            figures = uvloop.run(work([leader, *(each for each in cluster if each is not leader)]))
        except LoadError as error:
            say(f"failed: {error}")
            continue
        if cluster.leader() is leader:
            return figures
        say("the leader has changed")
    raise LoadError(f"a measurement failed {_ATTEMPTS} times")


def medians(rounds: Sequence[Figures]) -> list[float]:
    return [statistics.median(column) for column in zip(*rounds, strict=True)]


# The gain.


async def held_rate(
    members: Members,
    given: argparse.Namespace,
    run: Callable[[float], Awaitable[object]],
    done: Callable[[], int],
) -> Figures:
    """Run a load on held members. Return its rate, and how much of their share they use on average."""

    def sample() -> tuple[float, float, int]:
        return time.monotonic(), statistics.mean(map(all_threads_s, members)), done()

    async def observe() -> Figures:
        await asyncio.sleep(_WARM_UP_S)
        before = sample()
        await asyncio.sleep(3 * given.seconds)
        elapsed_s, used_s, count = (after - earlier for earlier, after in zip(before, sample(), strict=True))
        return count / elapsed_s, used_s / elapsed_s / given.share

    with cpu_shares.held_to([member.pid for member in members], given.share):
        figures, _ = await asyncio.gather(observe(), run(_WARM_UP_S + 3 * given.seconds))
    return figures


async def read_rate(given: argparse.Namespace, members: Members) -> Figures:
    reads = get()
    async with connected(members, 24 // len(members)) as opened:
        return await held_rate(
            members,
            given,
            lambda time_s: reads.run(opened, clients=CLIENTS, duration_s=time_s),
            lambda: reads.done,
        )


async def event_rate(given: argparse.Namespace, members: Members) -> Figures:
    keys = [FanOut(b"watched-%d" % number) for number in range(KEYS)]
    async with connected(members, 6 // len(members)) as opened, connected(members[:1], 1) as [writer]:
        for key in keys:
            await key.watch(opened, WATCHES_PER_KEY)
        return await held_rate(
            members,
            given,
            lambda time_s: asyncio.gather(*(key.run(writer, time_s) for key in keys)),
            lambda: sum(key.done for key in keys),
        )


def gain(given: argparse.Namespace) -> str:
    if obstacle := cpu_shares.obstacle():
        return f"The gain from readers is not measured: {obstacle}.\n"
    rows = {
        f"linearizable reads per second, {CLIENTS:,} clients": read_rate,
        f"watch events per second, {KEYS} keys with {WATCHES_PER_KEY:,} watches each": event_rate,
    }
    lines = [
        f"Each member is held to {given.share:g} cores. Clients and watches are spread evenly.",
        "",
        "| | 3 voters | 3 voters and 3 readers | ratio | CPU share used, without and with readers |",
        "|---|---|---|---|---|",
    ]
    with running(0) as without, running(3) as with_readers:
        for name, rate in rows.items():
            rounds: dict[int, list[Figures]] = defaultdict(list)
            for cluster in [without, with_readers] * given.rounds:
                per_s, used = measure(cluster, partial(rate, given))
                rounds[len(cluster)].append((per_s, used))
                say(f"{name}, {len(cluster)} members: {per_s:,.0f}, with {used:.0%} of their share")
            (few, few_used), (many, many_used) = map(medians, rounds.values())
            used_text = f"{100 * few_used:.0f} % and {100 * many_used:.0f} %"
            lines.append(f"| {name} | {few:,.0f} | {many:,.0f} | {many / few:.2f} | {used_text} |")
    return "\n".join(lines) + "\n"


# The costs.


async def cost_us(members: Members, requests: Requests, asked: Members, duration_s: float) -> Figures:
    """Send requests to the members ``asked``. Return the time of each member's main thread per request."""
    total = max(COST_CLIENTS, int(COST_RATE_PER_S * duration_s))
    async with connected(asked, max(1, 10 // len(asked))) as opened:
        await requests.run(opened, clients=COST_CLIENTS, total=COST_CLIENTS)  # a first request costs more
        before = [main_thread_s(member) for member in members]
        await requests.run(opened, clients=COST_CLIENTS, total=total, rate_per_s=COST_RATE_PER_S)
        return [
            (main_thread_s(each) - used_s) * 1e6 / total for each, used_s in zip(members, before, strict=True)
        ]


async def request_costs_us(updates: Updates, duration_s: float, members: Members) -> Figures:
    """Return the leader's cost of a put and of another member's read, then the costs with clients on all."""
    puts = await cost_us(members, put(), members[:1], duration_s)
    reads = await cost_us(members, get(), members[3:] or members[1:], duration_s)
    figures = [puts[0], reads[0]]
    for requests in (updates, get()):
        leader_us, *others_us = await cost_us(members, requests, members, duration_s)
        figures += [leader_us, max(others_us)]
    return figures


async def event_cost_us(updates: Updates, duration_s: float, members: Members) -> Figures:
    """Return what an event costs a member, from two followers of which only one has watches."""
    async with connected(members[1:2], COST_WATCHES) as opened:
        for connection in opened:
            await watch(connection, 1, lambda: None, b"/registry/", b"/registry0")
        _, watched_us, other_us = await cost_us(members, updates, members[:1], duration_s)
    return [max(0.0, watched_us - other_us) / COST_WATCHES]


def costs(given: argparse.Namespace) -> str:
    updates = {readers: Updates() for readers in READERS}
    rounds: dict[int, list[Figures]] = defaultdict(list)
    events = []
    with contextlib.ExitStack() as stack:
        clusters = {readers: stack.enter_context(running(readers, updates[readers])) for readers in READERS}
        for _ in range(given.rounds):
            events.append(measure(clusters[0], partial(event_cost_us, updates[0], given.seconds)))
            for readers, cluster in clusters.items():
                figures = measure(cluster, partial(request_costs_us, updates[readers], given.seconds))
                rounds[readers].append(figures)
                say(f"{readers} readers: {', '.join(f'{each:.1f}' for each in figures)} µs")
    [event_us] = medians(events)
    found = {readers: medians(figures) for readers, figures in rounds.items()}
    lines = [
        (
            f"Time of the leader's main thread, with {COST_CLIENTS} clients and {COST_RATE_PER_S:,} requests "
            "per second. Puts go to the leader. Reads go to the readers, or to the followers if there are "
            "none. The last two columns have clients on all members. A watch event costs its member "
            f"{event_us:.2f} µs."
        ),
        "",
        (
            "| readers | put | more for each reader | read | for each member that serves them "
            "| update of a Lease: leader / busiest other | read: leader / busiest other |"
        ),
        "|---|---|---|---|---|---|---|",
    ]
    for readers, (put_us, read_us, *spread) in found.items():
        more = f"{(put_us - found[0][0]) / readers:.1f} µs" if readers else ""
        reading = f"{read_us:.1f} µs | {read_us / (readers or 2):.1f} µs"
        pairs = "{:.1f} / {:.1f} µs | {:.1f} / {:.1f} µs".format(*spread)
        lines.append(f"| {readers} | {put_us:.1f} µs | {more} | {reading} | {pairs} |")
    return "\n".join(lines) + "\n"


def main() -> int:
    parts = {"gain": gain, "costs": costs}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--seconds", type=float, default=1.0, help="time for a cost; a rate takes three times that"
    )
    parser.add_argument("--share", type=float, default=0.1, help="cores for each member, at least 0.05")
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--out", type=Path, default=Path(__file__).parents[3] / "build" / "bench")
    given = parser.parse_args()
    if given.rounds < 1 or given.seconds <= 0 or given.share < 0.05:
        parser.error("--rounds and --seconds must be positive, and --share at least 0.05")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that members and groups are removed
    given.out.mkdir(parents=True, exist_ok=True)
    tables, status = [], 0
    for name in [given.only] if given.only else parts:
        try:
            tables.append(parts[name](given))
        except (LoadError, OSError, RuntimeError) as error:
            tables.append(f"The measurement of the {name} failed: {error}\n")
            status = 1
        print(tables[-1], flush=True)
        (given.out / "readers.md").write_text("\n".join(tables))
    return status


if __name__ == "__main__":
    sys.exit(main())
