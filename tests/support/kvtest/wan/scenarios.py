"""What happens to a cluster on the wires. Each scenario returns its figures by name."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from statistics import median
from time import monotonic
from typing import NamedTuple

import grpc
from kvtest.wan.clients import Clients
from kvtest.wan.sites import Site, Wan

__all__ = ["SCENARIOS", "Figures", "play"]

Figures = dict[str, float]

#: Round trips of 2, 3 and 3 ms, and of 30, 70 and 100 ms.
_ZONES = (0.5, 0.5, 1.0)
_REGIONS = (0.0, 15.0, 35.0)
_SHORT_LOG = "--snapshot-count 100 --snapshot-catchup-entries 100"


@contextlib.asynccontextmanager
async def _everyday(sites: Sequence[Site]) -> AsyncIterator[Clients]:
    clients = Clients(sites)
    yield clients
    await clients.stop()
    if broken := +clients.broken:
        raise AssertionError(f"clients have seen {dict(broken)}")


async def _bulk(site: Site, writers: int, seconds: float) -> float:
    """Put values of 100 kB. Return how many succeeded in a second."""
    channel, until_s, count = site.connect(), monotonic() + seconds, 0

    async def write(key: bytes) -> None:
        nonlocal count
        while monotonic() < until_s:
            try:
                await site.put(key, os.urandom(100_000), channel=channel, timeout_s=15)
                count += monotonic() < until_s
            except grpc.RpcError:
                await asyncio.sleep(0.2)

    await asyncio.gather(*(write(b"bulk/%d" % number) for number in range(writers)))
    return count / seconds


async def _fill(site: Site, size_bytes: int) -> None:
    """Write 6,000 keys, so that etcd drops the beginning of its log too."""

    async def write(first: int) -> None:
        for number in range(first, 6000, 100):
            await site.put(b"fill/%d" % number, os.urandom(size_bytes // 6000), timeout_s=60)

    await asyncio.gather(*map(write, range(100)))
    await asyncio.sleep(2)


async def _restart(site: Site) -> float:
    """Start a member. Return the seconds until it serves a linearizable read."""
    begun_s = monotonic()
    site.start()
    async with asyncio.timeout(180), site.connect() as channel:
        while True:
            with contextlib.suppress(grpc.RpcError):
                await site.get(b"none", channel=channel, timeout_s=10)
                return monotonic() - begun_s
            await asyncio.sleep(0.05)


async def _outage_s(wan: Wan) -> float:
    """Cut off the leader. Return the time until a put succeeds, which is tried every 50 ms."""
    await wan.let_the_first_lead()
    await asyncio.sleep(2)
    wan.cut_off(wan.sites[0])
    begun_s, puts = monotonic(), []
    async with asyncio.timeout(30):
        while not any(put.done() and not put.exception() for put in puts):
            puts.append(asyncio.ensure_future(wan.sites[1].put(b"probe")))
            await asyncio.sleep(0.05)
    outage_s = monotonic() - begun_s
    for put in puts:
        put.cancel()
    wan.heal()
    return outage_s


async def distance(wan: Wan, share: float) -> Figures:
    leader, follower, _ = wan.sites
    async with _everyday(wan.sites) as clients:
        await asyncio.sleep(10 * share)
    return {
        "a put through the leader, ms": clients.median_ms("put", leader),
        "a put through the nearer follower, ms": clients.median_ms("put", follower),
        "a read there, ms": clients.median_ms("read", follower),
        "a renewal there, ms": clients.median_ms("renewal", follower),
        "the pause if the leader is cut off, s": median([await _outage_s(wan) for _ in range(3)]),
    }


async def loss(wan: Wan, share: float) -> Figures:
    wan.lose(0.01)
    async with _everyday(wan.sites) as clients:
        rate = await _bulk(wan.sites[0], 8, 15 * share)
    return {"puts of 100 kB a second": rate, "small calls that failed": clients.failed}


async def snapshot(wan: Wan, share: float) -> Figures:
    leader, _, last = wan.sites
    last.kill()
    await _fill(leader, size_bytes := int(60e6 * share))
    wan.lose(0.01)
    before, restart = last.received_bytes(), asyncio.create_task(_restart(last))
    while last.received_bytes() < before + 100_000 and not restart.done():  # the start doesn't count
        await asyncio.sleep(0.01)
    begun_s = monotonic()
    await restart
    return {"a snapshot, until its receiver serves, MB/s": size_bytes / 1e6 / (monotonic() - begun_s)}


async def bursts(wan: Wan, share: float) -> Figures:
    wan.limit(20, 1000)
    count, elections = round(100 * share), 0
    async with _everyday(wan.sites):
        leader, term = await wan.settle()
        for _ in range(count):
            with contextlib.suppress(grpc.RpcError):
                await leader.put(b"burst", os.urandom(1_000_000), timeout_s=15)
            before, (leader, term) = term, await wan.settle()
            elections += term > before
            await asyncio.sleep(0.5)  # until TCP's estimate of the round trip has forgotten the queue
    return {f"elections in {count} bursts of 1 MB": elections}


async def full_link(wan: Wan, share: float) -> Figures:
    wan.limit(100, 300)
    async with _everyday(wan.sites) as clients:
        rate = await _bulk(wan.sites[0], 32, 30 * share)
    return {"puts of 100 kB a second": rate, "small calls that failed": clients.failed}


async def deep_queue(wan: Wan, share: float) -> Figures:
    wan.limit(20, 3000)
    async with _everyday(wan.sites) as clients:
        await _bulk(wan.sites[0], 32, 30 * share)
    return {"leases of 5 s that were lost": clients.lost_leases}


async def satellite(wan: Wan, _share: float) -> Figures:
    last = wan.sites[2]
    last.kill()
    last.delay(850)
    return {"a restart, s": await _restart(last)}


async def thin_link(wan: Wan, _share: float) -> Figures:
    leader, _, last = wan.sites
    last.kill()
    await _fill(leader, 3_600_000)
    last.limit(0.4, 200)
    return {
        "a restart with a snapshot of 4 MB, s": await _restart(last),
        "transfers that were given up": wan.count("the receiver has stopped responding"),
    }


class Scenario(NamedTuple):
    title: str
    play: Callable[[Wan, float], Awaitable[Figures]]
    delays_ms: Sequence[float] = _REGIONS
    congestion: str = "cubic"
    flags: str = ""


SCENARIOS = {
    "zones": Scenario("zones", distance, _ZONES),
    "regions": Scenario("regions", distance),
    "loss": Scenario("regions, BBR, 1 % loss", loss, congestion="bbr"),
    "snapshot": Scenario("regions, BBR, 1 % loss", snapshot, congestion="bbr", flags=_SHORT_LOG),
    "bursts": Scenario("regions, BBR, 20 Mbit/s, a queue of 1 s", bursts, congestion="bbr"),
    "full-link": Scenario("regions, 100 Mbit/s, a queue of 0.3 s", full_link),
    "deep-queue": Scenario("regions, 20 Mbit/s, a queue of 3 s", deep_queue),
    "satellite": Scenario(
        "a round trip of 1.7 s",
        satellite,
        (0, 0, 1),
        flags="--heartbeat-interval 1000 --election-timeout 10000",
    ),
    "thin-link": Scenario("400 kbit/s", thin_link, (0, 1, 15), flags=_SHORT_LOG),
}


async def play(name: str, command: Sequence[str], share: float) -> Figures:
    """Run a scenario with the server that ``command`` starts. ``share`` shortens it."""
    scenario = SCENARIOS[name]
    wan = Wan([*command, *scenario.flags.split()], scenario.delays_ms, scenario.congestion)
    try:
        await wan.start()
        return await scenario.play(wan, share)
    except BaseException as error:
        for site in wan.sites:
            error.add_note(f"the log of m{site.number} ends with:\n{site.log.read_text()[-2000:]}")
        raise
