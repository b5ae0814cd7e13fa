"""A cluster as a team sees it, without Kubernetes: one address, TLS, a user with a prefix, and its Secret."""

import asyncio
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from kvclient import TlsConfig, prefix
from kvclient._services.client import Client
from kvtest.certificates import TestAuthority
from kvtest.one_address import OneAddress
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
    with team.cluster, OneAddress(*team.cluster) as service:
        with ThreadPoolExecutor(1) as thread:  # The caller's thread may have an event loop already.
            thread.submit(asyncio.run, team.add_users()).result()
        team.fill(
            endpoints=f"https://localhost:{service.port}",
            username=USER,
            password=PASSWORD,
            KVCLUSTER_PREFIX=PREFIX,
        )
        yield team
