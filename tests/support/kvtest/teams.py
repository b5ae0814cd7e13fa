"""A cluster as a team sees it, without Kubernetes: one address, TLS, a user with a prefix, and its Secret."""

import asyncio
import itertools
import select
import shutil
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvclient import TlsConfig, prefix
from kvclient.aio import Client
from kvtest.certificates import TestAuthority
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

PREFIX, USER, PASSWORD = "/billing/", "web", "first"


class Team:
    def __init__(self, folder: Path, size: int, flags: dict[str, str]) -> None:
        self.authority = TestAuthority(folder / "authority")
        files = self.authority.issue("root")
        self.root_tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
        self._revoked = shutil.copy(self.authority.revoke(), folder)
        flags = {"bcrypt-cost": "4", "client-crl-file": self._revoked, **flags}
        self.cluster = ClusterProcesses(folder, size, tls=files, flags=flags)
        self.secret = folder / "secret"
        self.secret.mkdir()
        self.variables = {"KVCLUSTER_CREDENTIALS": str(self.secret)}
        self._issue()

    def root(self) -> Client:
        return Client(self.cluster.endpoints, tls=self.root_tls, timeout_s=DEADLINE_S)

    def fill(self, **entries: str) -> None:
        for name, text in entries.items():
            (self.secret / name).write_text(text)

    def renew_certificate(self) -> None:
        self._with_old_revoked = self.authority.revoke(self._certificate)
        self._issue()

    def refuse_old_certificate(self) -> None:
        """Revoke it, which has the effect of its expiry."""
        shutil.copy(self._with_old_revoked, self._revoked)

    def _issue(self) -> None:
        files = self._certificate = self.authority.issue(USER)
        for name, path in (
            ("ca.crt", files.ca_file),
            ("tls.crt", files.cert_file),
            ("tls.key", files.key_file),
        ):
            shutil.copy(path, self.secret / name)

    def roll(self) -> None:
        for member in self.cluster:
            member.restart(is_clean=True)

    async def add_users(self) -> None:
        async with self.root() as root:
            for name in "root", USER:
                await root.auth.add_user(name, PASSWORD)
                await root.auth.add_role(name)
                await root.auth.grant_role(name, name)
            await root.auth.grant_permission(USER, "readwrite", prefix(PREFIX))
            await root.auth.enable()


@contextmanager
def shared_cluster(folder: Path, size: int = 1, flags: dict[str, str] | None = None) -> Iterator[Team]:
    team = Team(folder, size, flags or {})
    with team.cluster, _service(team.cluster) as port:
        asyncio.run(team.add_users())
        team.fill(
            endpoints=f"https://localhost:{port}", username=USER, password=PASSWORD, KVCLUSTER_PREFIX=PREFIX
        )
        yield team


@contextmanager
def _service(cluster: ClusterProcesses) -> Iterator[int]:
    """Yield a port that passes each new connection to the next member."""
    ports = itertools.cycle([int(url.rpartition(":")[2]) for url in cluster.endpoints])

    def relay(client: socket.socket, *_: object) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", next(ports))) as member:
            other = {client: member, member: client}
            for side in other:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for side in select.select(list(other), [], [])[0]:
                    if not (data := side.recv(65536)):
                        return
                    other[side].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
