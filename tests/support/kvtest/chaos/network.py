"""A private network of hosts, with functions that drop and delay packets between them.

Everything is created in new network and mount namespaces (`start_inside`). Nothing is left behind, no matter
how the run ends, and several runs don't disturb each other.
"""

import fcntl
import os
import select
import shutil
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

__all__ = ["HUB", "Network", "missing_tools", "start_inside"]

_BRIDGE = "chaos"
_PREFIX = "10.77.0."
HUB = f"{_PREFIX}254"
_TUNSETIFF, _BARE_TAP = 0x400454CA, 0x1002
_TOOLS = ("ip", "iptables", "mount", "nsenter", "tc", "unshare")

#: Ways to delay all packets that a host sends, the best first. The second is a slow link, on which packets
#: have to queue.
_DELAYS: Mapping[str, Sequence[str]] = {
    "netem (100 ms, varying by 50)": ("netem", "delay", "100ms", "50ms"),
    "tbf (a link of 1 Mbit/s, up to 400 ms of queue)": (
        *("tbf", "rate", "1mbit", "burst", "4kb", "latency", "400ms"),
    ),
}


def missing_tools(*more: str) -> list[str]:
    """The tools that a run needs but can't find."""
    missing = [tool for tool in (*_TOOLS, *more) if shutil.which(tool) is None]
    if sys.platform != "linux":
        return ["Linux"]
    return ["root (network namespaces and mounts)", *missing] if os.geteuid() != 0 else missing


def start_inside(arguments: Sequence[str]) -> int:
    """Run Python with these arguments in its own namespaces and return its exit status.

    When the first process of the PID namespace ends, all others end too, and their mounts and networks
    vanish.
    """
    isolate = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    process = subprocess.Popen([*isolate, sys.executable, *arguments])
    while True:
        try:
            return process.wait()
        except KeyboardInterrupt:
            continue  # The child got the signal too. Wait until it has printed its results.


def _run(*command: str) -> None:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")


class Network:
    """A bridge, and hosts with one address each. This process has the address `HUB`."""

    def __init__(self) -> None:
        self._hosts: dict[str, str] = {}
        self._made = 0
        self.delay = ""
        """How packets are delayed here. Empty if the kernel supports none of the ways."""
        # `ip netns` keeps its names in /run. Hide those of other programs.
        _run("mount", "-t", "tmpfs", "tmpfs", "/run")
        Path("/run/netns").mkdir()
        _run("ip", "link", "set", "lo", "up")
        _run("ip", "link", "add", _BRIDGE, "type", "bridge")
        _run("ip", "address", "add", f"{HUB}/24", "dev", _BRIDGE)
        _run("ip", "link", "set", _BRIDGE, "up")

    def add(self, name: str) -> str:
        """Make a host and return its address."""
        self._made += 1
        address = f"{_PREFIX}{self._made}"
        self._hosts[name] = address
        _run("ip", "netns", "add", name)
        outer, inner = f"to-{name}", f"in-{name}"
        _run("ip", "link", "add", outer, "type", "veth", "peer", "name", inner)
        _run("ip", "link", "set", outer, "master", _BRIDGE, "up")
        _run("ip", "link", "set", inner, "netns", name)
        self._in(name, "ip", "link", "set", inner, "name", "eth0")
        self._in(name, "ip", "link", "set", "lo", "up")
        self._in(name, "ip", "address", "add", f"{address}/24", "dev", "eth0")
        self._in(name, "ip", "link", "set", "eth0", "up")
        if not self.delay:
            self.delay = self._delay_that_works(name)
        return address

    def remove(self, name: str) -> None:
        """Remove a host on which nothing runs any more."""
        del self._hosts[name]
        _run("ip", "netns", "delete", name)

    @staticmethod
    def inside(name: str) -> list[str]:
        """Prefix for a command that should run on a host."""
        return ["nsenter", f"--net=/run/netns/{name}"]

    def drop(
        self, receiver: str, senders: Sequence[str], *, probability: float = 1.0, only: str = ""
    ) -> None:
        """Drop packets from ``senders`` to ``receiver``: all, a random part, or ``only`` some."""
        chance = ("-m", "statistic", "--mode", "random", "--probability", f"{probability}")
        for sender in senders:
            self._iptables(
                receiver,
                "-A",
                "INPUT",
                "-s",
                self._hosts[sender],
                *(chance if probability < 1 else ()),
                *only.split(),
            )

    def interrupt(self, senders_of: Mapping[str, Sequence[str]], seconds: float) -> None:
        """Drop the packets to each host from its senders, on all hosts at the same time, and then stop."""
        scripts = []
        for receiver, senders in senders_of.items():
            rule = f"INPUT -s {','.join(self._hosts[sender] for sender in senders)} -j DROP"
            script = f"iptables -w -A {rule}; sleep {seconds}; iptables -w -D {rule}"
            scripts.append([*self.inside(receiver), "sh", "-ec", script])
        with ThreadPoolExecutor(len(scripts)) as pool:
            list(pool.map(lambda script: _run(*script), scripts))

    def add_service(self, port: int) -> str:
        """Return an address whose connections go to a random one of the present hosts, as kube-proxy's do."""
        service = f"{_PREFIX}253"
        for left, address in zip(range(len(self._hosts), 0, -1), self._hosts.values(), strict=True):
            match = f"-d {service} -p tcp -m statistic --mode random --probability {1 / left}"
            _run(*f"iptables -w -t nat -A OUTPUT {match} -j DNAT --to-destination {address}".split())
        return f"http://{service}:{port}"

    def drop_hub(self, receiver: str) -> None:
        """Drop all packets from the clients to ``receiver``."""
        self._iptables(receiver, "-A", "INPUT", "-s", HUB)

    def slow(self, name: str) -> None:
        """Delay all packets from a host."""
        self._in(name, "tc", "qdisc", "replace", "dev", "eth0", "root", *_DELAYS[self.delay])

    def narrow(self, name: str, rate: str, *, inbound: bool) -> None:
        """Limit what a host receives or sends."""
        command = f"tc qdisc replace dev {f'to-{name}' if inbound else 'eth0'} root tbf rate {rate}"
        _run(*(() if inbound else self.inside(name)), *command.split(), "burst", "64k", "latency", "50ms")

    def plug(self, name: str, *, is_in: bool) -> None:
        """Without its plug, a host is silent."""
        _run("bridge", "link", "set", "dev", f"to-{name}", "state", "3" if is_in else "0")

    def move_apart(self, names: Sequence[str], round_trip_s: float) -> None:
        """Delay the packets of these hosts for good, through two taps each. That needs no netem."""
        other_end = {}
        for name in names:
            bridge = f"far-{name}"
            _run("ip", "link", "add", bridge, "up", "type", "bridge")
            _run("ip", "link", "set", f"to-{name}", "master", bridge)
            near, far = _tap(f"a-{name}", _BRIDGE), _tap(f"b-{name}", bridge)
            other_end |= {near: far, far: near}
        threading.Thread(target=_carry, args=(other_end, round_trip_s / 4), daemon=True).start()

    def heal(self, *names: str) -> None:
        """Stop dropping and slowing the packets of these hosts, or of all."""
        for name in names or self._hosts:
            self._in(name, "iptables", "-w", "-F", "INPUT")
            with _ignored():
                self._in(name, "tc", "qdisc", "delete", "dev", "eth0", "root")
            with _ignored():
                _run("tc", "qdisc", "delete", "dev", f"to-{name}", "root")

    def _iptables(self, name: str, *rule: str) -> None:
        self._in(name, "iptables", "-w", *rule, "-j", "DROP")

    def _delay_that_works(self, name: str) -> str:
        for title, qdisc in _DELAYS.items():
            with _ignored():
                self._in(name, "tc", "qdisc", "replace", "dev", "eth0", "root", *qdisc)
                self._in(name, "tc", "qdisc", "delete", "dev", "eth0", "root")
                return title
        return ""

    def _in(self, name: str, *command: str) -> None:
        _run(*self.inside(name), *command)


def _tap(name: str, bridge: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _BARE_TAP))
    _run("ip", "link", "set", name, "up", "master", bridge)
    return descriptor


def _carry(other_end: Mapping[int, int], delay_s: float) -> None:
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(under_way[0][0] - time.monotonic(), 0) if under_way else None
        for tap in select.select(other_end, [], [], wait_s)[0]:
            under_way.append((time.monotonic() + delay_s, other_end[tap], os.read(tap, 2000)))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(*under_way.popleft()[1:])


@contextmanager
def _ignored() -> Iterator[None]:
    try:
        yield
    except RuntimeError:
        pass
