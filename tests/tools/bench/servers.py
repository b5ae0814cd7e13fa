"""Clusters of etcd 3.7 and kvnode on 127.0.0.1, for the benchmarks."""

import contextlib
import os
import shlex
import ssl
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kvtest.certificates import TestAuthority
from kvtest.chaos.network import Network
from kvtest.processes import MemberFiles, MemberProcess
from kvtest.released.checkouts import released_kvnode
from kvtools.local.members import Members
from kvtools.local.ports import LOOPBACK

__all__ = [
    "PROGRAMS",
    "SERVERS",
    "Cluster",
    "MemberEndedError",
    "command_for",
    "command_of",
    "running_cluster",
]

PROGRAMS = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube")) / "bin"
_FLAGS = "--log-level error --quota-backend-bytes 68719476736"
SERVERS = {"etcd": f"{PROGRAMS}/etcd37 {_FLAGS}", "ours": f"{sys.executable} -m kvnode {_FLAGS}"}


def command_of(checkout: Path) -> str:
    """Return the command that starts a member of another checkout, which must have its own ``.venv``."""
    python = checkout.absolute() / ".venv/bin/python"
    if not python.exists():
        raise SystemExit(f"{python} doesn't exist: run `make compiled` in {checkout}")
    # -E ignores PYTHONPATH, which may name this checkout.
    return f"{shlex.quote(str(python))} -E -m kvnode {_FLAGS}"


def command_for(server: str, directory: Path) -> list[str]:
    """Return the command of one of ``SERVERS``, a checkout, or a commit (unpacked in ``directory``)."""
    if server in SERVERS or Path(server).is_dir():
        return [*shlex.split(SERVERS.get(server) or command_of(Path(server))), "--log-level=info"]
    return list(released_kvnode(server, directory))


class MemberEndedError(Exception):
    """A member has exited unexpectedly."""


@dataclass(slots=True)
class Cluster:
    """A running cluster."""

    members: list[MemberProcess]
    endpoints: list[str]
    directory: Path
    tls: MemberFiles | None = None
    #: ``NAME:PASSWORD``, if clients log in.
    user: str = ""
    authority: TestAuthority | None = None

    @property
    def client_flags(self) -> list[str]:
        """Return the options for etcd's clients: endpoints and certificates."""
        flags = [f"--endpoints={','.join(self.endpoints)}"]
        if self.tls is not None:
            flags += [f"--cacert={self.tls.ca_file}", f"--cert={self.tls.cert_file}"]
            flags += [f"--key={self.tls.key_file}"]
        return flags + [f"--user={self.user}"] * bool(self.user)

    def ssl_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for clients, or None without TLS."""
        if self.tls is None:
            return None
        context = ssl.create_default_context(cafile=str(self.tls.ca_file))
        context.load_cert_chain(self.tls.cert_file, self.tls.key_file)
        context.set_alpn_protocols(["h2"])
        return context

    def plan_second_member(self) -> MemberProcess:
        """Return a member that will join a cluster of one, without TLS. It doesn't run yet."""
        [first] = self.members
        second = _member(1, self.directory, first.command)
        second.flags["initial-cluster"] += f",{first.flags['initial-cluster']}"
        second.flags["initial-cluster-state"] = "existing"
        self.members.append(second)
        self.endpoints.append(f"{second.host}:{second.port}")
        return second

    def resident_bytes(self, index: int = 0) -> int:
        """Return the resident memory of a member."""
        pages = int(Path(f"/proc/{self.members[index].pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def heap_bytes(self, index: int = 0) -> int:
        """Return the resident memory without mapped files, which the kernel can take back at any time."""
        _, resident, mapped, *_ = Path(f"/proc/{self.members[index].pid}/statm").read_text().split()
        return (int(resident) - int(mapped)) * os.sysconf("SC_PAGE_SIZE")

    def disk_bytes(self, index: int = 0) -> int:
        """Return the space that a member's data takes. A file with two names counts once."""
        blocks = {}
        for file in self.members[index].data_dir.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # the member has just deleted it
                status = file.stat()
                blocks[status.st_ino] = status.st_blocks
        return 512 * sum(blocks.values())

    def cpu_s(self, index: int = 0) -> float:
        """Return the CPU time that a member has used."""
        fields = Path(f"/proc/{self.members[index].pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def main_thread_cpu_s(self, index: int = 0) -> float:
        """Return the CPU time that a member's main thread has used."""
        pid = self.members[index].pid
        return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9

    def only(self, *indexes: int) -> "Cluster":
        """Return the same cluster for clients that connect only to some of its members."""
        return replace(self, endpoints=[self.endpoints[index] for index in indexes])

    def all_cpu_s(self) -> float:
        """Return the CPU time that all members have used."""
        return sum(self.cpu_s(index) for index in range(len(self.members)))

    def check_alive(self) -> None:
        """Raise MemberEndedError if a member has exited."""
        for member in self.members:
            if member.returncode is not None:
                raise MemberEndedError(f"a member has exited; its log ends with:\n{member.log_tail}")


@contextlib.contextmanager
def running_cluster(
    command: str,
    count: int,
    directory: Path,
    flags: str = "",
    *,
    is_tls: bool = False,
    network: Network | None = None,
    last_command: str = "",
) -> Iterator[Cluster]:
    """Start ``count`` members with etcd's flags and kill them at the end.

    With ``is_tls``, clients and members use TLS with certificates on both sides. With ``network``, each
    member gets a host there, whose name is that of ``directory`` and the member's index. With
    ``last_command``, the last member is another program.
    """
    directory.mkdir(parents=True, exist_ok=True)
    hosts = [f"{directory.name}{index}" for index in range(count)]
    addresses = [LOOPBACK if network is None else network.add(host) for host in hosts]
    names = ["localhost", *dict.fromkeys([LOOPBACK, *addresses])]
    authority = TestAuthority(directory / "tls") if is_tls else None
    tls = authority.issue("bench", hosts=names) if authority else None
    commands = [command] * (count - 1) + [last_command or command]

    def make(index: int) -> MemberProcess:
        words = shlex.split(f"{commands[index]} {flags}")
        inside = [] if network is None else network.inside(hosts[index])
        return _member(index, directory, [*inside, *words], tls, addresses[index])

    with contextlib.closing(Members(map(make, range(count)))) as members:
        for member in members:
            member.start()
        endpoints = [f"{each.host}:{each.port}" for each in members]
        yield Cluster(members.members, endpoints, directory, tls, authority=authority)


def _member(
    index: int, directory: Path, command: Sequence[str], tls: MemberFiles | None = None, host: str = LOOPBACK
) -> MemberProcess:
    member = MemberProcess(f"m{index}", directory, command=command, tls=tls, host=host)
    del member.flags["listen-metrics-urls"]  # neither server has it by default
    return member
