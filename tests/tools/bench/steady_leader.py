"""Fails if a pause, a CPU limit, packet loss or a long round trip deposes a working leader.

Three clusters live through the same troubles at the same time: one of three members, one of five, and one
with TLS. It prints the new terms, and how often a follower has doubted its leader. A doubt alone is harmless.
A full run takes about 18 minutes. It needs root, iptables and the programs of `tests/tools/kube/kube build`.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cpu_shares import held_to
from kvtest.chaos.network import Network, missing_tools, start_inside
from kvtest.processes import MemberProcess
from kvtest.waiting import wait_until
from servers import PROGRAMS, SERVERS, Cluster, running_cluster
from vs_etcd import wait_for_write

#: The number of members, and whether they use TLS.
CLUSTERS = {"three": (3, False), "five": (5, False), "tls": (3, True)}
DOUBT = "acknowledges nothing"
#: Lets connections recover between two faults. Members open their control connections after a second.
REST_S = 1.5


class Subject(NamedTuple):
    cluster: Cluster
    network: Network

    def host(self, member: MemberProcess) -> str:
        return f"{self.cluster.directory.name}{self.cluster.members.index(member)}"

    def by_role(self) -> list[MemberProcess]:
        """Return the members, beginning with the leader."""
        members = self.cluster.members
        leader = wait_until(lambda: next((each for each in members if each.leads()), None), "a leader")
        return [leader, *(each for each in members if each is not leader)]

    def counts(self) -> tuple[int, int]:
        """Return the term and the number of doubts."""
        members = self.cluster.members
        return (
            max(member.status().raftTerm for member in members),
            sum(member.log_text.count(DOUBT) for member in members),
        )


def pause(roles: slice, seconds: float, subject: Subject) -> None:
    members = subject.by_role()[roles]
    for member in members:
        member.pause()
    time.sleep(seconds)
    for member in members:
        member.resume()
    time.sleep(0.5)


def cut_one_link(seconds: float, subject: Subject) -> None:
    leader, follower, *_ = map(subject.host, subject.by_role())
    subject.network.interrupt({leader: [follower], follower: [leader]}, seconds)
    time.sleep(REST_S)


@contextmanager
def loss(probability: float, subject: Subject) -> Iterator[None]:
    hosts = list(map(subject.host, subject.cluster.members))
    for host in hosts:
        subject.network.drop(host, [other for other in hosts if other != host], probability=probability)
    yield
    subject.network.heal(*hosts)


def cpu_limit(subject: Subject) -> AbstractContextManager[None]:
    return held_to([subject.by_role()[0].pid], 0.1)


@contextmanager
def puts(size_bytes: int, rate: int, subject: Subject) -> Iterator[None]:
    flags = f"--conns=3 --clients=6 put --rate={rate} --total=1000000 --val-size={size_bytes}"
    command = [PROGRAMS / "benchmark", *subject.cluster.client_flags, *flags.split()]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as writer:
        try:
            yield
            assert writer.poll() is None, "the load has ended early"
        finally:
            writer.kill()


class Trouble(NamedTuple):
    """``fault`` is repeated for ``seconds``, while ``condition`` holds and a client writes a little."""

    seconds: float
    fault: Callable[[Subject], None] = lambda _: time.sleep(1)
    condition: Callable[[Subject], AbstractContextManager[None]] = lambda _: nullcontext()
    round_trip_ms: int = 0


def pause_leader(seconds: float) -> Callable[[Subject], None]:
    return partial(pause, slice(1), seconds)


BULK = partial(puts, 1_000_000, 10)
TROUBLES = {
    "stop-0.3s": Trouble(17, pause_leader(0.3)),
    "stop-0.6s": Trouble(23, pause_leader(0.6)),
    "stop-0.9s": Trouble(29, pause_leader(0.9)),
    "stop-loss": Trouble(23, pause_leader(0.6), partial(loss, 0.05)),
    "stop-bulk": Trouble(23, pause_leader(0.6), BULK),
    "stop-followers": Trouble(23, partial(pause, slice(1, None), 0.6)),
    "cut-one-0.6s": Trouble(20, partial(cut_one_link, 0.6)),
    "cut-one-3s": Trouble(20, partial(cut_one_link, 3)),
    "cpu-limit": Trouble(120, condition=cpu_limit),
    "bulk": Trouble(40, condition=BULK),
    "loss-1%": Trouble(120, condition=partial(loss, 0.01)),
    "loss-5%": Trouble(120, condition=partial(loss, 0.05)),
    "loss-10%": Trouble(180, condition=partial(loss, 0.1)),
    "far-30ms": Trouble(90, round_trip_ms=30),
    "stop-far": Trouble(23, pause_leader(0.6), round_trip_ms=30),
    "far-80ms": Trouble(90, round_trip_ms=80),
}


def endure(trouble: Trouble, share: float, subject: Subject) -> tuple[int, int]:
    """Return the number of new terms and of doubts."""
    wait_for_write(subject.cluster)
    time.sleep(REST_S)
    term, doubts = subject.counts()
    with puts(256, 10, subject), trouble.condition(subject):
        until_s = time.monotonic() + share * trouble.seconds
        while time.monotonic() < until_s:
            trouble.fault(subject)
    wait_for_write(subject.cluster)
    later_term, later_doubts = subject.counts()
    return later_term - term, later_doubts - doubts


@contextmanager
def running(network: Network, names: Sequence[str], round_trip_ms: int) -> Iterator[list[Subject]]:
    with ExitStack() as stack:
        folder, subjects = stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")), []
        for name in names:
            count, is_tls = CLUSTERS[name]
            directory = Path(folder, f"{name}{round_trip_ms}m")
            started = running_cluster(
                SERVERS["ours"], count, directory, "--log-level=info", is_tls=is_tls, network=network
            )
            subject = Subject(stack.enter_context(started), network)
            if round_trip_ms:
                network.move_apart(list(map(subject.host, subject.cluster.members)), round_trip_ms / 1000)
            subjects.append(subject)
        yield subjects


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=TROUBLES, default=list(TROUBLES), metavar="TROUBLE")
    parser.add_argument("--clusters", nargs="+", choices=CLUSTERS, default=list(CLUSTERS))
    parser.add_argument("--share", type=float, default=1.0, help="shorten each trouble to this share")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if missing := missing_tools():
        parser.error(f"can't find: {', '.join(missing)}")
    if not given.inside:
        return start_inside([*sys.argv, "--inside"])
    network, elections = Network(), 0
    print(f"| new terms (doubts) | {' | '.join(given.clusters)} |\n{'|---' * len(given.clusters)}|---|")
    for round_trip_ms in sorted({TROUBLES[name].round_trip_ms for name in given.only}):
        with running(network, given.clusters, round_trip_ms) as subjects, ThreadPoolExecutor() as pool:
            for name in given.only:
                if TROUBLES[name].round_trip_ms == round_trip_ms:
                    counts = list(pool.map(partial(endure, TROUBLES[name], given.share), subjects))
                    elections += sum(terms for terms, _ in counts)
                    cells = (f"{terms} ({doubts})" for terms, doubts in counts)
                    print(f"| {name} | {' | '.join(cells)} |", flush=True)
    return int(elections > 0)


if __name__ == "__main__":
    sys.exit(main())
