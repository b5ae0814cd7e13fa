"""Members that are connected by wires with delay, loss and limited bandwidth.

Each member lives in a *site*: a network namespace whose only way to the others is a wire to a router.

    member - tap - vde_switch - wirefilter (delay, jitter) - tap - tbf (rate, queue) - router (iptables)

Nothing on that path acknowledges for a peer, so TCP sees the distance. A second, faultless link serves the
site's own clients. This process is the router, and must run in its own namespaces (``start_inside``).
"""

import asyncio
import contextlib
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.message import Message
from kvnode.pb import rpc_pb2 as pb

__all__ = ["TOOLS", "Site", "Wan"]

#: Those beyond the chaos test's.
TOOLS = ("ping", "vde_switch", "wirefilter")
#: Data directories are in memory, so that only the network counts.
_FOLDER = Path("/dev/shm")
_JITTER = 0.1
_CHANNEL_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
)


def _shell(*lines: str, inside: Sequence[str] = ()) -> None:
    subprocess.run([*inside, "sh", "-ec", "\n".join(lines)], check=True, stdout=subprocess.DEVNULL)


class Site:
    """One member and its wire. ``far`` is its address across the wire, and ``near`` that for its clients."""

    def __init__(self, number: int, delay_ms: float, congestion: str) -> None:
        n = self.number = number
        self.far, self.near = f"10.77.{n}.2", f"10.78.{n}.2"
        self.log = _FOLDER / f"m{n}.log"
        self.command: list[str] = []
        self._inside = ["nsenter", f"--net=/run/netns/site{n}"]
        _shell(
            f"ip netns add site{n}",
            f"ip tuntap add name far{n} mode tap; ip tuntap add name wire{n} mode tap; ip link set far{n} up",
            f"vde_switch --daemon --hub --tap far{n} --sock {_FOLDER}/wire{n} </dev/null 2>&1",
            f"until ip link show far{n} | grep -q LOWER_UP && [ -S {_FOLDER}/wire{n}/ctl ]",
            "do sleep 0.05; done",
        )
        # With priority, because the switch drops what isn't fetched in time.
        wire = f"nice -n -10 wirefilter -v {_FOLDER}/wire{n}:tap://wire{n} -d {delay_ms}+{_JITTER * delay_ms}"
        self._wire = subprocess.Popen(
            wire.split(), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        _shell(
            f"ip link set far{n} netns site{n}; ip link set wire{n} txqueuelen 10000 up",
            f"ip addr add 10.77.{n}.1/24 dev wire{n}",
            f"ip link add name near{n} up type veth peer name near netns site{n}",
            f"ip addr add 10.78.{n}.1/24 dev near{n}",
            # What the site sends queues up in the router, where its kernel can't see the queue.
            f"ip link add name from{n} up txqueuelen 10000 type ifb; tc qdisc add dev wire{n} ingress",
            f"tc filter add dev wire{n} ingress protocol ip u32 match u32 0 0"
            f" action mirred egress redirect dev from{n}",
        )
        _shell(
            f"ip link set lo up; ip link set far{n} txqueuelen 10000 up; ip link set near up",
            f"tc qdisc add dev far{n} root tbf rate 300mbit burst 30k limit 20m",  # the switch drops bursts
            f"ip addr add {self.near}/24 dev near; ip addr add {self.far}/24 dev far{n} noprefixroute",
            f"ip route add 10.77.0.0/16 via 10.77.{n}.1 dev far{n} onlink congctl {congestion}",
            inside=self._inside,
        )
        _shell(f"ping -c 1 -i 0.2 -w 30 {self.far}")
        self.channel = self.connect()

    def connect(self) -> grpc.aio.Channel:
        return grpc.aio.insecure_channel(f"{self.near}:2379", _CHANNEL_OPTIONS)

    def delay(self, delay_ms: float) -> None:
        assert self._wire.stdin is not None
        self._wire.stdin.write(f"delay {delay_ms}\n".encode())
        self._wire.stdin.flush()

    def limit(self, mbit: float, queue_ms: int) -> None:
        """Limit both directions of the wire, each with a queue that drops at its tail."""
        kind = f"tbf rate {mbit}mbit burst {max(int(mbit * 600), 3000)} latency {queue_ms}ms"
        _shell(*(f"tc qdisc replace dev {name}{self.number} root {kind}" for name in ("wire", "from")))

    def received_bytes(self) -> int:
        """Return what the router has sent into the wire."""
        return int(Path("/proc/net/dev").read_text().partition(f"wire{self.number}:")[2].split()[8])

    def start(self) -> None:
        with self.log.open("a") as log:
            self._process = subprocess.Popen([*self._inside, *self.command], stdout=log, stderr=log)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def call(
        self,
        method: str,
        request: Message,
        answer: type[Message],
        *,
        timeout_s: float = 5.0,
        channel: grpc.aio.Channel | None = None,
    ) -> Any:
        """Make one call that requires a leader, without retries."""
        path = method if method[0] == "/" else f"/etcdserverpb.{method}"
        stub = (channel or self.channel).unary_unary(path, type(request).SerializeToString, answer.FromString)
        return stub(request, timeout=timeout_s, metadata=[("hasleader", "true")])

    def stream(self, method: str, request: type[Message], answer: type[Message]) -> Any:
        path = f"/etcdserverpb.{method}"
        return self.channel.stream_stream(path, request.SerializeToString, answer.FromString)()

    def put(self, key: bytes, value: bytes = b"", **options: Any) -> Any:
        return self.call("KV/Put", pb.PutRequest(key=key, value=value), pb.PutResponse, **options)

    def get(self, key: bytes, **options: Any) -> Any:
        return self.call("KV/Range", pb.RangeRequest(key=key), pb.RangeResponse, **options)

    def status(self) -> Any:
        return self.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)


class Wan:
    """One site for each delay. The round trip between two sites is twice the sum of their delays."""

    def __init__(self, command: Sequence[str], delays_ms: Sequence[float], congestion: str) -> None:
        _shell(
            f"mount -t tmpfs none {_FOLDER}; mount -t tmpfs none /run; ip link set lo up",
            # Both settings belong to this network namespace.
            "echo 1 >/proc/sys/net/ipv4/ip_forward; echo 5000 >/proc/sys/net/unix/max_dgram_qlen",
        )
        self.sites = [Site(number, delay_ms, congestion) for number, delay_ms in enumerate(delays_ms)]
        members = ",".join(f"m{site.number}=http://{site.far}:2380" for site in self.sites)
        for site in self.sites:
            name, peer = f"m{site.number}", f"http://{site.far}:2380"
            flags = (
                f"--name {name} --data-dir {_FOLDER}/{name} --initial-cluster {members}"
                f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
                f" --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{site.far}:2379"
            )
            site.command = [*command, *flags.split()]

    async def start(self) -> None:
        """Start the members, and let the first one lead."""
        for site in self.sites:
            site.start()
        await self.let_the_first_lead()
        await asyncio.sleep(2)  # for the control connections

    async def settle(self) -> tuple[Site, int]:
        """Wait until the members serve reads and agree. Return the leader and its term."""
        until_s = time.monotonic() + 180
        while time.monotonic() < until_s:
            with contextlib.suppress(grpc.RpcError):
                await asyncio.gather(*(site.get(b"none") for site in self.sites))
                found = await asyncio.gather(*(site.status() for site in self.sites))
                if len({(each.leader, each.raftTerm) for each in found}) == 1:
                    for site, each in zip(self.sites, found, strict=True):
                        if each.header.member_id == each.leader:
                            return site, each.raftTerm
            await asyncio.sleep(0.2)
        raise TimeoutError("the members don't agree on a leader")

    async def let_the_first_lead(self) -> None:
        first = self.sites[0]
        for _ in range(10):
            if (leader := (await self.settle())[0]) is first:
                return
            with contextlib.suppress(grpc.RpcError):
                request = pb.MoveLeaderRequest(targetID=(await first.status()).header.member_id)
                await leader.call("Maintenance/MoveLeader", request, pb.MoveLeaderResponse)
        raise TimeoutError("the leadership doesn't move")

    def limit(self, mbit: float, queue_ms: int) -> None:
        for site in self.sites:
            site.limit(mbit, queue_ms)

    def lose(self, share: float) -> None:
        """Drop this share of the packets between members, in each direction."""
        _shell(f"iptables -w -A FORWARD -m statistic --mode random --probability {share} -j DROP")

    def cut_off(self, site: Site) -> None:
        _shell(*(f"iptables -w -A FORWARD {side} {site.far} -j DROP" for side in ("-s", "-d")))

    def heal(self) -> None:
        """End all losses and cuts."""
        _shell("iptables -w -F FORWARD")

    def count(self, text: str) -> int:
        """Return how often the members have logged ``text``."""
        return sum(site.log.read_text().count(text) for site in self.sites)
