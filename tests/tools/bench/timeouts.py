"""Counts the calls that fail although the member is alive, with our clients' settings and another checkout's.

    python tests/tools/bench/timeouts.py CHECKOUT [--rounds N] [--seconds S] [--only WORD]

Timeouts that find a lost node sooner must not mistake a bad network or a busy member for one. One member has
TLS and users. The clients of both checkouts run at the same time; `kvtest.compat.probes` says what they do.
It prints the sums of all rounds, and writes them to timeouts.md. It needs root, iptables, Go, Java and Node.
"""

import argparse
import asyncio
import fcntl
import os
import select
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

from cpu_shares import held_to
from kvclient.sync import Client
from kvclient.txn import op_put
from kvtest.chaos.network import missing_tools, start_inside
from kvtest.compat.probes import build_probes, events_in, python_probe, working_clients
from kvtest.documents import ROOT
from kvtest.teams import PASSWORD, PREFIX, USER, Team
from kvtest.waiting import wait_until

OUT = ROOT / "build/bench/timeouts.md"
LANGUAGES = ("python", "go", "java", "node")
#: Clients for each language, and their pause in milliseconds.
USUAL, STORM = (10, 400), (30, 4000)
DELETED_KEYS = 300_000
#: The clients dial FAR. `Link` turns their packets around, so that they come from FAR and go to NEAR.
NEAR, FAR = "10.78.0.1", "10.78.0.2"
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001

Commands = dict[tuple[str, str], list[str]]


def shell(command: str) -> None:
    subprocess.check_call(command.split())


class Link:
    """Delays the packets between clients and member. Not every kernel has netem."""

    def __init__(self) -> None:
        self.round_trip_s = 0.0
        self._device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self._device, _TUNSETIFF, struct.pack("16sH22x", b"far", _TUN_WITHOUT_HEADER))
        shell("ip link set lo up")
        shell(f"ip address add {NEAR}/24 dev far")
        shell("ip link set far up txqueuelen 10000")
        threading.Thread(target=self._carry, daemon=True).start()

    def _carry(self) -> None:
        line: deque[tuple[float, bytes]] = deque()
        while True:
            if select.select([self._device], [], [], max(line[0][0] - time.monotonic(), 0) if line else 1)[0]:
                packet = os.read(self._device, 2000)
                turned = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
                line.append((time.monotonic() + self.round_trip_s / 2, turned))
            while line and line[0][0] <= time.monotonic():
                os.write(self._device, line.popleft()[1])


@contextmanager
def loss(team: Team, link: Link) -> Iterator[None]:
    shell("iptables -A INPUT -i far -m statistic --mode random --probability 0.1 -j DROP")
    yield
    shell("iptables -F INPUT")


@contextmanager
def distance(team: Team, link: Link) -> Iterator[None]:
    link.round_trip_s = 0.3
    # The clients must dial over this distance too.
    (member,) = team.cluster
    shell(f"iptables -A INPUT -i far -p tcp --dport {member.port} -j REJECT --reject-with tcp-reset")
    time.sleep(1)
    shell("iptables -F INPUT")
    time.sleep(link.round_trip_s)  # The last resets are still on their way.
    yield
    link.round_trip_s = 0


@contextmanager
def storm(team: Team, link: Link) -> Iterator[None]:
    """The clients return together to a restarted member with half a core."""
    (member,) = team.cluster
    member.restart(is_clean=True)
    with held_to([member.pid], 0.5):
        yield


@contextmanager
def deletion(team: Team, link: Link) -> Iterator[None]:
    with Client(team.cluster.endpoints, tls=team.root_tls, timeout_s=300) as kv:
        for first in range(0, DELETED_KEYS, 1000):
            kv.txn([], [op_put(f"old/{number}", "") for number in range(first, first + 1000)])
        deleting = threading.Timer(1, kv.delete_prefix, ["old/"])
        deleting.start()
        yield
        deleting.join()


CONDITIONS: dict[str, Callable[[Team, Link], AbstractContextManager[None]]] = {
    "10 % loss in each direction": loss,
    "round trips of 300 ms": distance,
    "a storm of logins": storm,
    f"a deletion of {DELETED_KEYS:,} keys": deletion,
}


@contextmanager
def far_team(folder: Path) -> Iterator[Team]:
    team = Team(folder, 1, {"max-txn-ops": "1000", "bcrypt-cost": "10"})
    (member,) = team.cluster
    files = team.authority.issue("member", hosts=["localhost", "127.0.0.1", "far"])
    member.flags |= {"cert-file": str(files.cert_file), "key-file": str(files.key_file)}
    member.flags["listen-client-urls"] = f"https://0.0.0.0:{member.port}"
    team.fill(
        endpoints=f"https://far:{member.port}", username=USER, password=PASSWORD, KVCLUSTER_PREFIX=PREFIX
    )
    with team.cluster:
        asyncio.run(team.add_users())
        yield team


def measure(commands: Commands, link: Link, title: str, seconds: int) -> dict[tuple[str, str], Counter[str]]:
    count, pause_ms = STORM if CONDITIONS[title] is storm else USUAL
    with tempfile.TemporaryDirectory() as folder, far_team(Path(folder)) as team, ExitStack() as stack:
        logs = {name: Path(folder, "-".join(name)) for name in commands}
        for name, log in logs.items():
            words = [*commands[name], "send", f"{log.name}/", str(pause_ms), *["any"] * count]
            with log.open("w") as file:
                process = subprocess.Popen(words, env=os.environ | team.variables, stdout=file, stderr=file)
            stack.callback(stack.enter_context(process).kill)
        for log in logs.values():
            wait_until(lambda log=log: len(working_clients(events_in(log.read_text()), 0)) == count, log.name)
        with CONDITIONS[title](team, link):
            begun_s = time.time()
            time.sleep(seconds)
            events = {
                name: [event for event in events_in(log.read_text()) if event.at_s > begun_s]
                for name, log in logs.items()
            }
    for name, own in events.items():
        failures = Counter(f"{one.kind} {one.detail[:90]}" for one in own if one.kind in ("failed", "lost"))
        print(
            title,
            *name,
            sum(one.kind == "ok" for one in own),
            failures.total(),
            failures.most_common(2),
            file=sys.stderr,
        )
    return {name: Counter(event.kind for event in own) for name, own in events.items()}


def row(commands: Commands, link: Link, title: str, rounds: int, seconds: int) -> str:
    """Add the rounds up, because a median would hide rare failures."""
    sums: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for _ in range(rounds):
        for name, counts in measure(commands, link, title, seconds).items():
            sums[name] += counts
    cell = {name: f"{own['failed']} of {own['failed'] + own['ok']}" for name, own in sums.items()}
    return f"| {title} |" + "".join(f" {cell['now', one]} ({cell['former', one]}) |" for one in LANGUAGES)


def commands_of(side: str, checkout: Path, folder: Path) -> Commands:
    python = ["env", f"PYTHONPATH={checkout}/node", *python_probe(sys.executable)]
    commands = {"python": python, **build_probes(folder / side, checkout)}
    return {(side, language): command for language, command in commands.items()}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=20, help="duration of each condition")
    parser.add_argument("--only", default="", help="a word of the condition")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools("go", "javac", "node"):
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        return start_inside([*sys.argv, "--inside"])
    link = Link()
    lines = [f"| failed calls (former) | {' | '.join(LANGUAGES)} |", "|---" * (len(LANGUAGES) + 1) + "|"]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "hosts").write_text(f"127.0.0.1 localhost\n{FAR} far\n")
        shell(f"mount --bind {folder}/hosts /etc/hosts")
        commands = commands_of("now", ROOT, Path(folder))
        commands |= commands_of("former", given.checkout.absolute(), Path(folder))
        lines += [
            row(commands, link, one, given.rounds, given.seconds) for one in CONDITIONS if given.only in one
        ]
    print(*lines, sep="\n")
    OUT.parent.mkdir(parents=True, exist_ok=True)
    OUT.write_text("\n".join(lines) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
