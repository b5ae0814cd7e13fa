"""Sweeps with the work of a large Kubernetes: large objects, lists, Leases, and changes that never stop."""

import asyncio
import contextlib
import functools
import math
import random
import ssl
import statistics
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
from kvnode.pb import rpc_pb2 as pb
from kvtest.operator.apiserver import ApiServer, running_api_server
from load import Connection, Latencies, LoadError, closed_loop
from servers import Cluster, running_cluster
from sweeps import (
    EVERYTHING,
    KV,
    MAINTENANCE,
    MIB,
    WATCH,
    Measured,
    Prober,
    Sizes,
    all_ready,
    call,
    compact,
    connected,
    fill,
    key_of,
    leader_of,
    prefixed,
    puts_during_long_work,
    random_put,
    read_pages,
    read_pages_elsewhere,
    read_stream,
    restarted,
    revision_of,
    steal_percent,
    steal_s,
    times,
    until_ready,
    value_of,
    while_working,
)

OBJECT_BYTES = 20_000


async def _median_s(work: Callable[[], Awaitable[object]], rounds: int) -> float:
    seconds = []
    for _ in range(rounds):
        begun_s = time.perf_counter()
        await work()
        seconds.append(time.perf_counter() - begun_s)
    return statistics.median(seconds)


# Objects.


@functools.cache
def _manifest(seed: int) -> bytes:
    """Return more than 20 kB that can be compressed like an object of Kubernetes."""
    chance = random.Random(seed)
    line = b'{"name":"f:k%d","fieldsType":"FieldsV1","uid":"%s"},'
    return b"".join(line % (number, chance.randbytes(24).hex().encode()) for number in range(220))


def _put_object(number: int, size_bytes: int = OBJECT_BYTES) -> bytes:
    # The first bytes differ from object to object.
    value = b"%020d" % number + _manifest(number % 500)[20:size_bytes]
    return pb.PutRequest(key=key_of(number), value=value).SerializeToString()


async def _store(opened: list[Connection], first: int, end: int, size_bytes: int = OBJECT_BYTES) -> Latencies:
    def request(number: int) -> bytes:
        return _put_object(first + number, size_bytes)

    return await closed_loop(opened, KV + "Put", request, clients=16, total=end - first, timeout_s=3600)


async def objects(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """One member, with x objects of 20 kB."""
    chance = random.Random(4)
    stored = 0

    def read_page() -> Awaitable[bytes]:
        first = key_of(chance.randrange(stored - 500))
        return call(opened[0], KV + "Range", pb.RangeRequest(key=first, range_end=b"\0", limit=500))

    def count_all() -> Awaitable[bytes]:
        return call(opened[0], KV + "Range", pb.RangeRequest(count_only=True, **EVERYTHING))

    with running_cluster(command, 1, directory) as cluster:
        await until_ready(cluster)
        for count in sizes.objects:
            async with connected(cluster.endpoints[0], 4) as opened:
                load = await _store(opened, stored, count)
                stored = count
                figures = prefixed("put", times(load)) | {
                    "put_max_ms": load.quantile_s(1.0) * 1e3,
                    "memory_mib": cluster.resident_bytes() / MIB,
                    "page_of_500_ms": await _median_s(read_page, 30) * 1e3,
                    "count_ms": await _median_s(count_all, 9) * 1e3,
                    "disk_mib": cluster.disk_bytes() / MIB,
                }
            yield count, figures | await restarted(cluster)


async def lists(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """One member, and a client that lists x objects of 5 kB in several ways.

    An undecoded stream shows the server's pace. At the end, all objects are written again in random order.
    """
    everything = pb.RangeRequest(**EVERYTHING)

    async def read_at_once() -> None:
        pb.RangeResponse.FromString(await call(client, KV + "Range", everything))

    def put_shuffled(number: int) -> bytes:
        return _put_object(order[number], 5000)

    with running_cluster(command, 1, directory) as cluster:
        await until_ready(cluster)
        async with connected(cluster.endpoints[0]) as [client]:
            stream = functools.partial(read_stream, client, KV + "RangeStream", everything)
            for count in sizes.lists:
                await _store([client], 0, count, 5000)
                reads: dict[str, Callable[[], Awaitable[None]]] = {
                    "pages_ms": functools.partial(read_pages, client, count),
                    "one_answer_ms": read_at_once,
                    "stream_ms": functools.partial(stream, pb.RangeStreamResponse.FromString),
                    "undecoded_stream_ms": stream,
                }
                figures = {name: await _median_s(read, 7) * 1e3 for name, read in reads.items()}
                order = random.Random(6).sample(range(count), count)
                await closed_loop([client], KV + "Put", put_shuffled, clients=16, total=count, timeout_s=3600)
                # Later lists find the places of the values in memory.
                figures["shuffled_first_stream_ms"] = await _median_s(reads["stream_ms"], 1) * 1e3
                for name, read in reads.items():
                    before_s = cluster.cpu_s()
                    figures[f"shuffled_{name}"] = await _median_s(read, 7) * 1e3
                    key_s = (cluster.cpu_s() - before_s) / 7 / count
                    figures[f"shuffled_{name.removesuffix('ms')}cpu_us_per_key"] = key_s * 1e6
                yield count, figures


async def listed_keys(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """One member with x keys and values of 256 bytes. Measures what each costs in a stream of all."""
    everything, stored = pb.RangeRequest(**EVERYTHING), 0
    with running_cluster(command, 1, directory) as cluster:
        await until_ready(cluster)
        async with connected(cluster.endpoints[0]) as [client]:
            for count in sizes.listed_keys:
                await fill([client], stored, count)
                stored, rounds, cpu_s = count, max(3, min(30, 1_000_000 // count)), cluster.cpu_s()
                took_s = await _median_s(lambda: read_stream(client, KV + "RangeStream", everything), rounds)
                cpu_s = (cluster.cpu_s() - cpu_s) / rounds
                yield count, {"us_per_key": took_s / count * 1e6, "cpu_us_per_key": cpu_s / count * 1e6}


async def long_work(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """Three members with x objects. Measures the longest put during long operations."""
    for count in sizes.long_work_objects:
        yield count, await puts_during_long_work(command, directory, _store, count, listed=500)


async def long_work_alone(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """Like ``long_work`` with one member, for stores that fit on the disk only twice."""
    for count in sizes.long_work_objects:
        with running_cluster(command, 1, directory / str(count)) as cluster:
            await until_ready(cluster)
            async with connected(cluster.endpoints[0], 4) as opened:
                await _store(opened, 0, count)
            yield count, await _puts_during_upkeep(cluster, count)


async def _copy_to_learner(cluster: Cluster, leader: Connection) -> None:
    """Add a learner to a cluster of one, and wait until it has caught up."""
    added = pb.MemberAddRequest(peerURLs=[cluster.plan_second_member().peer_url], isLearner=True)
    await call(leader, "/etcdserverpb.Cluster/MemberAdd", added)
    cluster.members[1].start()
    async with asyncio.timeout(3600):
        while True:
            read = pb.RangeRequest(key=b"a", revision=await revision_of(leader), serializable=True)
            await asyncio.sleep(0.5)
            cluster.check_alive()
            with contextlib.suppress(OSError, LoadError, TimeoutError):
                async with connected(cluster.endpoints[1]) as [learner]:
                    await call(learner, KV + "Range", read)
                return


async def _puts_during_upkeep(cluster: Cluster, count: int) -> dict[str, float]:
    async def until_freed() -> None:
        before_bytes = math.inf
        while (disk_bytes := await asyncio.to_thread(cluster.disk_bytes)) < before_bytes:
            before_bytes = disk_bytes
            await asyncio.sleep(5)

    async with connected(cluster.endpoints[0], 2) as [probed, worker]:
        await _random_changes([worker], count)(total=count // 10)
        works: dict[str, Callable[[], Any]] = {
            "nothing": lambda: asyncio.sleep(10),
            "compaction": lambda: compact(worker),
            "freeing": until_freed,
            "pages": lambda: read_pages_elsewhere(cluster.endpoints[0], count),
            "snapshot": lambda: read_stream(worker, MAINTENANCE + "Snapshot", pb.SnapshotRequest()),
            "catch_up": lambda: _copy_to_learner(cluster, worker),
        }
        figures = await while_working(works, Prober(probed, count), cluster)
    figures |= {"memory_mib": cluster.resident_bytes() / MIB, "disk_mib": cluster.disk_bytes() / MIB}
    return figures | await restarted(cluster)


# Leases.


class _Nodes:
    """Nodes that renew their Leases, with the transaction that a kube-apiserver sends for an update."""

    def __init__(self, opened: list[Connection], count: int) -> None:
        self._opened = opened
        self._keys = [b"/registry/leases/kube-node-lease/node-%06d" % node for node in range(count)]
        # The clients share two cores with the members, so each node keeps its request and changes only that.
        self._requests = [
            pb.TxnRequest(
                compare=[{"key": key, "target": pb.Compare.MOD, "mod_revision": 0}],
                success=[{"request_put": {"key": key, "value": value_of(node, 400)}}],
                failure=[{"request_range": {"key": key}}],
            )
            for node, key in enumerate(self._keys)
        ]
        self._compares = [request.compare[0] for request in self._requests]
        self._watched = 0
        #: How many answers the watches still have to send.
        self._awaited = 0

    async def renew(self, **limits: Any) -> Latencies:
        """Renew the Leases in turn, 500 at once. Return when the watches have reported all renewals."""
        count = len(self._keys)

        def request(number: int) -> bytes:
            return self._requests[number % count].SerializeToString()

        def renewed(number: int, answer: bytes) -> None:
            response = pb.TxnResponse.FromString(answer)
            if not response.succeeded:
                raise LoadError("the lease was changed")
            self._compares[number % count].mod_revision = response.header.revision
            self._awaited += number % count < self._watched

        load = await closed_loop(self._opened, KV + "Txn", request, clients=500, on_answer=renewed, **limits)
        await self._wait_for_watches()
        return load

    async def watch(self, count: int) -> None:
        """Watch each of the first ``count`` Leases, with one stream on each connection."""

        def received(message: bytes) -> None:
            self._awaited -= len(pb.WatchResponse.FromString(message).events) or 1

        self._watched = self._awaited = count
        requests = [pb.WatchRequest(create_request={"key": key}) for key in self._keys[:count]]
        for first, connection in enumerate(self._opened[:count]):
            own = [request.SerializeToString() for request in requests[first :: len(self._opened)]]
            stream = connection.call(WATCH, own.pop(), lambda *_: None, received)
            for request in own:
                stream.send(request)
        await self._wait_for_watches()

    async def _wait_for_watches(self) -> None:
        async with asyncio.timeout(60):
            while self._awaited > 0:
                await asyncio.sleep(0.01)


async def kubelets(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """Three members, and x nodes that renew their Leases."""
    for count in sizes.kubelets:
        with running_cluster(command, 3, directory / str(count)) as cluster:
            await all_ready(cluster)
            async with connected(cluster.endpoints[await leader_of(cluster)], 10) as opened:
                nodes = _Nodes(opened, count)
                await nodes.renew(total=count)
                cpu_s = cluster.all_cpu_s()
                load = await nodes.renew(duration_s=sizes.load_s * 5)
            figures = prefixed("renewal", times(load))
            figures["renewal_cpu_us"] = (cluster.all_cpu_s() - cpu_s) / len(load.seconds) * 1e6
            figures["memory_mib"] = cluster.resident_bytes() / MIB
        yield count, figures


# Steady loads. They show whether compactions keep up, so that memory and disk stop growing.

#: Writes for ``duration_s``.
_Load = Callable[..., Awaitable[Latencies]]


async def _steady(
    members: int,
    prepare: Callable[[list[Connection], Sizes], Awaitable[_Load]],
    command: str,
    directory: Path,
    sizes: Sizes,
) -> AsyncGenerator[Measured, None]:
    """Keep writing. After x seconds, report on the time since the last report."""
    policy = f"--auto-compaction-mode=periodic --auto-compaction-retention={sizes.retention_s}s"
    with running_cluster(command, members, directory, policy) as cluster:
        await all_ready(cluster)
        async with connected(cluster.endpoints[await leader_of(cluster)], 10) as opened:
            write = await prepare(opened, sizes)
            for from_s, until_s in zip((0, *sizes.steady_s), sizes.steady_s, strict=False):
                cpu_s, steal_before_s = cluster.all_cpu_s(), steal_s()
                writing = asyncio.ensure_future(
                    write(duration_s=until_s - from_s, rate_per_s=sizes.rate_per_s)
                )
                figures = await _peaks(cluster, opened[0], writing)
                load = await writing
                figures["steal_percent"] = steal_percent(steal_before_s, load.elapsed_s)
                figures["write_max_ms"] = load.quantile_s(1.0) * 1e3
                figures["write_cpu_us"] = (cluster.all_cpu_s() - cpu_s) / len(load.seconds) * 1e6
                yield until_s, figures | prefixed("write", times(load))


async def _peaks(cluster: Cluster, leader: Connection, until: asyncio.Future[Any]) -> dict[str, float]:
    """Return the most memory and disk that a member has used, and the most data that the leader has kept."""
    members = range(len(cluster.members))
    memory = heap = disk = kept = 0
    while not until.done():
        await asyncio.wait([until], timeout=3)
        memory = max(memory, *map(cluster.resident_bytes, members))
        heap = max(heap, *map(cluster.heap_bytes, members))
        disk = max(disk, await asyncio.to_thread(max, map(cluster.disk_bytes, members)))
        status = await call(leader, MAINTENANCE + "Status", pb.StatusRequest())
        kept = max(kept, pb.StatusResponse.FromString(status).dbSizeInUse)
    return {
        "memory_mib": memory / MIB,
        "heap_mib": heap / MIB,
        "disk_mib": disk / MIB,
        "kept_mib": kept / MIB,
    }


async def _puts(opened: list[Connection], _: Sizes) -> _Load:
    return functools.partial(closed_loop, opened, KV + "Put", random_put(10_000, 1000), clients=50)


async def _renewals(opened: list[Connection], sizes: Sizes, watches: int = 0) -> _Load:
    nodes = _Nodes(opened, sizes.kubelets[-1])
    await nodes.renew(total=sizes.kubelets[-1])
    await nodes.watch(watches)
    return nodes.renew


async def _changes(opened: list[Connection], sizes: Sizes) -> _Load:
    await _store(opened, 0, sizes.objects[-1])
    return _random_changes(opened, sizes.objects[-1])


def _random_changes(opened: list[Connection], count: int) -> _Load:
    chance = random.Random(5)
    return functools.partial(
        closed_loop, opened, KV + "Put", lambda _: _put_object(chance.randrange(count)), clients=16
    )


steady_puts = functools.partial(_steady, 3, _puts)
steady_renewals = functools.partial(_steady, 3, _renewals)
steady_watched = functools.partial(_steady, 3, functools.partial(_renewals, watches=10_000))
steady_objects = functools.partial(_steady, 1, _changes)


# A real kube-apiserver.

_PODS = "/api/v1/namespaces/default/pods"


def _pod(number: int) -> dict[str, Any]:
    """Return a pod that takes about 5 kB in the store."""
    settings = [{"name": f"SETTING_{each}", "value": value_of(each, 16).hex()} for each in range(10)]
    return {
        "metadata": {"name": f"pod-{number}", "annotations": {"notes": value_of(number, 1500).hex()}},
        "spec": {"containers": [{"name": "app", "image": "app:1", "env": settings}]},
    }


def _session(server: ApiServer) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        server.url,
        connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=server.ca_file)),
        headers={
            "Authorization": f"Bearer {server.token}",
            "Accept": "application/vnd.kubernetes.protobuf",
            "Accept-Encoding": "identity",
        },
        raise_for_status=True,
    )


async def _create_pods(server: ApiServer, count: int) -> None:
    numbers = iter(range(count))

    async def create() -> None:
        for number in numbers:
            await (await session.post(_PODS, json=_pod(number))).read()

    async with _session(server) as session:
        await asyncio.gather(*(create() for _ in range(32)))


async def _list_pods(server: ApiServer) -> None:
    async with _session(server) as session, session.get(_PODS) as answer:
        async for _ in answer.content.iter_any():
            pass


async def _until_listed(server: ApiServer) -> None:
    """Wait until the API server lists the pods. It refuses while it fills its cache."""
    async with asyncio.timeout(300):
        while True:
            with contextlib.suppress(aiohttp.ClientResponseError):
                return await _list_pods(server)
            await asyncio.sleep(0.1)


async def pods(command: str, directory: Path, sizes: Sizes) -> AsyncGenerator[Measured, None]:
    """Three members under a kube-apiserver with x pods, without kubelets."""
    for count in sizes.pods:
        with running_cluster(command, 3, directory / str(count)) as cluster:
            await all_ready(cluster)
            urls = [f"http://{endpoint}" for endpoint in cluster.endpoints]
            with running_api_server(urls) as server:
                figures = {
                    "create_per_s": count
                    / await _median_s(functools.partial(_create_pods, server, count), 1),
                    "list_s": await _median_s(functools.partial(_list_pods, server), 3),
                    "memory_mib": max(map(cluster.resident_bytes, range(3))) / MIB,
                }
                figures |= await restarted(cluster, await leader_of(cluster))
            begun_s = time.perf_counter()
            with running_api_server(urls) as server:
                await _until_listed(server)
                figures["api_server_restart_s"] = time.perf_counter() - begun_s
            with running_api_server(urls, ["--watch-cache=false"]) as server:
                figures["uncached_list_s"] = await _median_s(functools.partial(_list_pods, server), 3)
        yield count, figures
