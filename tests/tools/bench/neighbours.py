"""Measures what a quiet user notices of a noisy one, on kvcluster and on etcd 3.7.

Every 10 ms, the quiet user sends a put, a linearizable get and a renewal, without waiting for earlier
answers. Every 250 ms it opens a watch, and beside logins it logs in. The noisy user runs in another process
on the same host. Each row gets a new cluster. With three members, the quiet user talks to the leader, and
the noisy one to a follower.

A quiet call waits for the batches under way, about 16 ms of work. Smaller batches would cost a bulk load more
of its rate.

It prints the medians of all rounds, and writes them to a file. It needs the programs of
``tests/tools/kube/kube build``. All traffic stays on 127.0.0.1.
"""

import argparse
import asyncio
import gc
import itertools
import multiprocessing
import re
import statistics
import tempfile
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

import uvloop
from google.protobuf.message import Message
from kvnode.pb import rpc_pb2 as pb
from load import Latencies, LoadError, Stream
from noisy_loads import LOADS, User, call, login_of
from servers import SERVERS, Cluster, command_of, running_cluster
from vs_etcd import let_the_first_lead, say, wait_for_write

LEASE = 2**40
KINDS = ("put", "get", "renewal", "watch", "login")
#: A row's figures by column.
Figures = dict[str, float]


class Quiet:
    """The quiet user. A call that fails or gets no answer counts as failed, and so does a lost lease."""

    def __init__(self, user: User, clock: Callable[[], float], cpu_clock: Callable[[], float]) -> None:
        self._user, self._clock, self._cpu_clock = user, clock, cpu_clock
        self._waited_cpu_s = 0.0
        self._latencies: dict[str, Latencies] = defaultdict(Latencies)
        self._streams: dict[str, tuple[Stream, deque[Callable[[bool], None]]]] = {}
        self._open = 0
        self._failed: Counter[str] = Counter()

    async def run(self, is_over: Callable[[], bool], logs_in: bool) -> Figures:
        begun_s, connection = time.monotonic(), self._user.connection
        for tick in itertools.count():
            put = call(connection, "KV/Put", pb.PutRequest(key=b"quiet/a", value=b"v"))
            self._time("put", put)
            put.add_done_callback(partial(self._count_cpu, self._cpu_clock()))
            self._time("get", call(connection, "KV/Range", pb.RangeRequest(key=b"quiet/a")))
            self._send("renewal", "Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=LEASE), _is_renewed)
            if tick % 25 == 0:
                self._send(
                    "watch", "Watch/Watch", pb.WatchRequest(create_request={"key": b"quiet/b"}), _is_created
                )
                if logs_in:
                    self._time("login", call(self._user.anonymous, "Auth/Authenticate", login_of("quiet")))
            await asyncio.sleep(begun_s + (tick + 1) / 100 - time.monotonic())
            if is_over():
                break
        end_s = time.monotonic() + 15
        while self._open and time.monotonic() < end_s:
            await asyncio.sleep(0.01)
        if self._failed or self._open:
            say(f"failed: {dict(self._failed)}; unanswered: {self._open}")
        p99_ms = {kind: 1000 * each.quantile_s(0.99) for kind, each in self._latencies.items()}
        return p99_ms | {
            "median put": 1000 * self._latencies["put"].quantile_s(0.5),
            "waited CPU": 1000 * self._waited_cpu_s,
            "failed": self._failed.total() + self._open,
        }

    def _count_cpu(self, begun_s: float, _: object) -> None:
        self._waited_cpu_s = max(self._waited_cpu_s, self._cpu_clock() - begun_s)

    def _begin(self, kind: str) -> Callable[[bool], None]:
        self._open += 1
        begun_s = self._clock()

        def ended(is_good: bool) -> None:
            self._open -= 1
            if not is_good:
                self._failed[kind] += 1
            self._latencies[kind].seconds.append(self._clock() - begun_s)

        return ended

    def _time(self, kind: str, answer: asyncio.Future[bytes]) -> None:
        ended = self._begin(kind)
        answer.add_done_callback(lambda _: ended(answer.exception() is None))

    def _send(self, kind: str, method: str, request: Message, is_good: Callable[[bytes], bool]) -> None:
        data = request.SerializeToString()
        if kind in self._streams:
            stream, waiting = self._streams[kind]
            stream.send(data)
        else:
            waiting = deque()
            stream = self._user.connection.call(
                f"/etcdserverpb.{method}",
                data,
                lambda *_: None,
                lambda answer: waiting.popleft()(is_good(answer)),
            )
            self._streams[kind] = stream, waiting
        waiting.append(self._begin(kind))


def _is_renewed(answer: bytes) -> bool:
    return pb.LeaseKeepAliveResponse.FromString(answer).TTL > 0


def _is_created(answer: bytes) -> bool:
    return not pb.WatchResponse.FromString(answer).canceled


async def enable_auth(endpoint: str) -> None:
    async with User(endpoint, "") as admin:
        for name in ("root", "quiet", "noisy"):
            own = {"permType": "READWRITE", "key": f"{name}/".encode(), "range_end": f"{name}0".encode()}
            for method, request in (
                ("UserAdd", pb.AuthUserAddRequest(name=name, password=name)),
                ("RoleAdd", pb.AuthRoleAddRequest(name=name)),
                ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=name, perm=own)),
                ("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name)),
            ):
                await call(admin.connection, f"Auth/{method}", request)
        await call(admin.connection, "Auth/AuthEnable", pb.AuthEnableRequest())


async def be_noisy(user: User, row: str, seconds: float, pipe: Pipe) -> None:
    """Report that the load is prepared, wait for the start, and report its operations. Or report an error."""
    try:
        async with asyncio.timeout(120 + seconds), user:
            load = await LOADS[row][1](user)
            pipe.send(0)
            pipe.recv()
            pipe.send(await load(seconds))
    except (LoadError, OSError) as error:
        pipe.send(repr(error))


async def be_quiet(cluster: Cluster, row: str, given: argparse.Namespace, pipe: Pipe) -> Figures:
    async with User(cluster.endpoints[0], "quiet" * given.auth) as user:
        if error := await asyncio.to_thread(pipe.recv):
            say(f"the noisy user could not prepare: {error}")
            return {}
        await call(user.connection, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=3))
        quiet = Quiet(
            user, cluster.main_thread_cpu_s if given.cpu_clock else time.perf_counter, cluster.cpu_s
        )
        await asyncio.sleep(0.5)  # the member calms down after the preparation
        pipe.send(None)
        begun_s, cpu_s = time.monotonic(), cluster.all_cpu_s()
        noise = asyncio.create_task(asyncio.to_thread(pipe.recv))
        running = asyncio.create_task(quiet.run(noise.done, given.auth and row in ("nothing", "64 logins")))
        count = await noise
        took_s, cpu_s = time.monotonic() - begun_s, cluster.all_cpu_s() - cpu_s
        figures = await running
    if isinstance(count, str):
        say(f"the noisy user has failed: {count}")
    elif count:
        figures |= {"noisy rate": count / took_s, "CPU": cpu_s * 1e6 / count}
    return figures


def measure(command: str, row: str, given: argparse.Namespace) -> Figures:
    with (
        tempfile.TemporaryDirectory(prefix="kvcluster-", dir="/var/tmp") as directory,
        running_cluster(command, given.members, Path(directory)) as cluster,
    ):
        wait_for_write(cluster)
        if given.members > 1:
            let_the_first_lead(cluster)
        if given.auth:
            uvloop.run(enable_auth(cluster.endpoints[0]))
        ours, theirs = multiprocessing.Pipe()
        user = User(cluster.endpoints[0 if given.same_member else -1], "noisy" * given.auth)
        noisy = multiprocessing.get_context("fork").Process(
            target=lambda: uvloop.run(be_noisy(user, row, given.seconds, theirs))
        )
        noisy.start()
        theirs.close()
        try:
            return uvloop.run(be_quiet(cluster, row, given, ours))
        finally:
            noisy.kill()
            noisy.join()


def line_of(row: str, server: str, rounds: list[Figures]) -> str:
    cells = [row, server]
    for column in (*KINDS, "median put", "waited CPU", "failed", "noisy rate", "CPU"):
        values = [figures[column] for figures in rounds if column in figures]
        if not values:
            cells.append("-")
        elif column == "failed":
            cells.append(str(sum(values)))
        else:
            median = statistics.median(values)
            unit = {"noisy rate": f" {LOADS[row][0]}/s", "CPU": " µs"}.get(column, "")
            cells.append(f"{median:,.{1 if median < 100 else 0}f}{unit}")
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--members", type=int, choices=(1, 3), default=1)
    parser.add_argument("--auth", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--same-member", action="store_true", help="both users talk to the leader")
    parser.add_argument("--rows", default="", help="only rows whose name matches this regular expression")
    parser.add_argument("--servers", default="", help="the same for the servers: ours, etcd 3.7, former")
    parser.add_argument("--seconds", type=float, default=2.0, help="how long the noisy user sends requests")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--checkout", type=Path, help="also measure this checkout's members, as 'former'")
    parser.add_argument(
        "--cpu-clock",
        action="store_true",
        help="for a busy machine: time by the CPU of our leader's main thread",
    )
    parser.add_argument("--out", type=Path, default=Path(__file__).parents[3] / "build" / "bench")
    given = parser.parse_args()
    commands = {"ours": SERVERS["ours"]} | ({"former": command_of(given.checkout)} if given.checkout else {})
    if not given.cpu_clock:
        commands["etcd 3.7"] = SERVERS["etcd"]
    servers = [server for server in commands if re.search(given.servers, server)]
    rows = [row for row in LOADS if re.search(given.rows, row) and (given.auth or row != "64 logins")]
    if not rows or not servers:
        parser.error(f"nothing to measure; the rows are: {'; '.join(LOADS)}")
    gc.freeze()  # a full collection in the quiet user would count as the server's latency
    columns = ["beside", "server", *(f"{kind}, p99 ms" for kind in KINDS), "put, median ms"]
    columns += ["the member's CPU time during a put, max ms", "failed calls"]
    lines = [
        f"| {' | '.join(columns)} | the noisy user's rate | CPU for each |",
        "|---" * (len(columns) + 2) + "|",
    ]
    for row in rows:
        rounds: dict[str, list[Figures]] = defaultdict(list)
        for server in servers * given.rounds:
            rounds[server].append(measure(commands[server], row, given))
            say(line_of(row, server, rounds[server][-1:]))
        lines += [line_of(row, server, rounds[server]) for server in servers]
    print("\n".join(lines))
    given.out.mkdir(parents=True, exist_ok=True)
    name = f"neighbours-{given.members}{'' if given.auth else '-no-auth'}.md"
    (given.out / name).write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
