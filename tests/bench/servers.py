"""Clusters of etcd 3.7 and kvnode on 127.0.0.1, for the benchmarks."""

import contextlib
import os
import shlex
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from kvtest.certificates import TestAuthority
from kvtest.chaos.network import Network
from kvtest.ports import free_ports
from kvtest.processes import MemberFiles

__all__ = ["PROGRAMS", "SERVERS", "Cluster", "MemberEndedError", "command_of", "running_cluster"]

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


class MemberEndedError(Exception):
    """A member has exited unexpectedly."""


@dataclass(slots=True)
class Cluster:
    """A running cluster."""

    commands: list[list[str]]
    endpoints: list[str]
    logs: list[Path]
    tls: MemberFiles | None = None
    members: list[subprocess.Popen[bytes]] = field(default_factory=list)

    @property
    def client_flags(self) -> list[str]:
        """Return the options for etcd's clients: endpoints and certificates."""
        flags = [f"--endpoints={','.join(self.endpoints)}"]
        if self.tls is not None:
            flags += [f"--cacert={self.tls.ca_file}", f"--cert={self.tls.cert_file}"]
            flags += [f"--key={self.tls.key_file}"]
        return flags

    def ssl_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for clients, or None without TLS."""
        if self.tls is None:
            return None
        context = ssl.create_default_context(cafile=str(self.tls.ca_file))
        context.load_cert_chain(self.tls.cert_file, self.tls.key_file)
        context.set_alpn_protocols(["h2"])
        return context

    def start(self, index: int) -> subprocess.Popen[bytes]:
        """Start or restart a member."""
        with self.logs[index].open("ab") as log:
            return subprocess.Popen(self.commands[index], stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def plan_second_member(self) -> str:
        """Prepare the start of a member that joins a cluster of one, without TLS. Return its peer URL."""
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        [first] = self.commands
        [initial] = (word for word in first if word.startswith("--initial-cluster="))
        directory = self.logs[0].parent
        # The last of two equal flags counts.
        joining = [f"{initial},m1={peer}", "--initial-cluster-state=existing"]
        self.commands.append([*first, *_own_flags(1, directory, client, peer), *joining])
        self.endpoints.append(client.removeprefix("http://"))
        self.logs.append(directory / "m1.log")
        return peer

    def kill(self, index: int) -> None:
        """Kill a member."""
        self.members[index].send_signal(signal.SIGKILL)
        self.members[index].wait()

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
        for file in self.logs[index].with_suffix("").rglob("*"):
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
        for index, member in enumerate(self.members):
            if member.poll() is not None:
                log = self.logs[index].read_text()[-2000:]
                raise MemberEndedError(f"a member has exited; its log ends with:\n{log}")


@contextlib.contextmanager
def running_cluster(
    command: str,
    count: int,
    directory: Path,
    flags: str = "",
    *,
    is_tls: bool = False,
    network: Network | None = None,
) -> Iterator[Cluster]:
    """Start ``count`` members with etcd's flags and kill them at the end.

    With ``is_tls``, clients and members use TLS with certificates on both sides. With ``network``, each
    member gets a host there, whose name is that of ``directory`` and the member's index.
    """
    directory.mkdir(parents=True, exist_ok=True)
    tls = TestAuthority(directory / "tls").issue("bench") if is_tls else None
    scheme = "http" if tls is None else "https"
    ports = free_ports(2 * count)
    hosts = [f"{directory.name}{index}" for index in range(count)]
    addresses = [network.add(host) if network else "127.0.0.1" for host in hosts]
    clients = [f"{address}:{port}" for address, port in zip(addresses, ports[:count], strict=True)]
    peers = [f"{scheme}://{address}:{port}" for address, port in zip(addresses, ports[count:], strict=True)]
    initial = ",".join(f"m{index}={url}" for index, url in enumerate(peers))
    shared = {"initial-cluster": initial, "initial-cluster-token": "bench", **_tls_flags(tls)}
    words = [*shlex.split(f"{command} {flags}"), *(f"--{name}={value}" for name, value in shared.items())]
    commands = [
        (network.inside(hosts[index]) if network else [])
        + [*words, *_own_flags(index, directory, f"{scheme}://{clients[index]}", peers[index])]
        for index in range(count)
    ]
    cluster = Cluster(commands, clients, [directory / f"m{i}.log" for i in range(count)], tls)
    try:
        for index in range(count):
            cluster.members.append(cluster.start(index))
        yield cluster
    finally:
        for member in cluster.members:
            if member.poll() is None:
                member.send_signal(signal.SIGKILL)
            member.wait()


def _own_flags(index: int, directory: Path, client_url: str, peer_url: str) -> list[str]:
    return [
        f"--name=m{index}",
        f"--data-dir={directory}/m{index}",
        f"--listen-client-urls={client_url}",
        f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
    ]


def _tls_flags(tls: MemberFiles | None) -> dict[str, str]:
    if tls is None:
        return {}
    return {
        f"{prefix}{name}": value
        for prefix in ("", "peer-")
        for name, value in (
            ("cert-file", str(tls.cert_file)),
            ("key-file", str(tls.key_file)),
            ("trusted-ca-file", str(tls.ca_file)),
            ("client-cert-auth", "true"),
        )
    }
