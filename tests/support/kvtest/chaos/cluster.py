"""The members of a run. Each is a real process with its own host and disk."""

import asyncio
import os
import random
import shutil
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from kvclient import KvClientError
from kvclient.aio import Client
from kvnode.pb import rpc_pb2
from kvtest.chaos.clock import Clock
from kvtest.chaos.disks import KINDS, Disk
from kvtest.chaos.network import Network
from kvtest.processes import MemberProcess

__all__ = ["EXIT_TIMEOUT_S", "Cluster", "Host"]

#: Time for a member to start, learn that it must exit, and do so. A busy machine needs most of it.
EXIT_TIMEOUT_S = 90.0
_SETTLE_S = 90.0
_POLL_S = 0.05
_FILLER = "filler"
_GONE = "member not found"
_ADDED = "Peer URLs already exists"
_PROMOTED = "can only promote a learner member"


class Host:
    """A member's host: process, network, disk and clock.

    Attributes:
        former: Checkout of the version that the member runs. The default is this one.
    """

    def __init__(self, network: Network, name: str, directory: Path, disk: Disk, clock: Clock | None) -> None:
        self.name = name
        self.former: Path | None = None
        self._clock = clock
        self._clock_file = directory / f"{name}.clock"
        address = network.add(name)
        self.disk = disk
        self.member = MemberProcess(name, directory, host=address)
        self.member.data_dir = self.disk.path / "data"
        self.member.flags |= {
            "data-dir": str(self.member.data_dir),
            # Low values, so that members that were away are sometimes sent a snapshot.
            "snapshot-count": "3000",
            "snapshot-catchup-entries": "1000",
        }

    def start(self, chance: random.Random) -> None:
        """Start the process with a random monotonic clock, as if the machine had rebooted."""
        command = [*Network.inside(self.name), "unshare", "--time"]
        for clock in ("--monotonic", "--boottime"):
            command += [clock, str(chance.randrange(1_000_000))]
        if self._clock is not None:
            command += ["env", *self._clock.variables(self._clock_file)]
        if self.former is not None:
            command += ["env", f"PYTHONPATH={self.former / 'node'}"]
        self.member.command = (*command, sys.executable, "-m", "kvnode")
        self.member.start()

    def set_clock(self, ahead_s: float) -> None:
        """Change the member's wall clock while it runs."""
        assert self._clock is not None
        self._clock.set(self._clock_file, ahead_s)

    def state_directories(self) -> set[Path]:
        """The member's databases. A snapshot arrives in a new one."""
        return set(self.member.home.glob("state-*"))

    def fill(self) -> None:
        """Fill the disk."""
        with (self.disk.path / _FILLER).open("wb") as file:
            free = os.statvfs(self.disk.path)
            size = free.f_bavail * free.f_frsize
            while size > 0:
                try:
                    os.posix_fallocate(file.fileno(), 0, size)
                    return
                except OSError:
                    size -= 1 << 16  # The member has used some of the space in the meantime.

    def free(self) -> None:
        (self.disk.path / _FILLER).unlink(missing_ok=True)

    def corrupt(self, chance: random.Random) -> str:
        """Flip bits in a file of the stopped member. Return the file's name."""
        files = [
            path
            for path in self.member.data_dir.rglob("*")
            if path.suffix in (".ldb", ".log", ".wal") and path.stat().st_size > 4096
        ]
        path = chance.choice(files)
        size = path.stat().st_size
        with path.open("r+b") as file:
            for _ in range(8):
                position = chance.randrange(size)
                file.seek(position)
                (byte,) = file.read(1)
                file.seek(position)
                file.write(bytes([byte ^ (1 << chance.randrange(8))]))
        return str(path.relative_to(self.member.data_dir))


class Cluster:
    """All hosts, and a client for the work of an operator.

    Attributes:
        hosts: The members' hosts by name, whether or not the members run.
        endpoints: The addresses that the clients know: those of the first voters and of the readers.
    """

    def __init__(
        self,
        size: int,
        directory: Path,
        *,
        seed: int,
        disk_mib: int,
        clock: Clock | None,
        former: Path | None = None,
        readers: int = 0,
    ) -> None:
        self.network = Network()
        self.chance = random.Random(seed)
        self._directory = directory
        self._disk_mib = disk_mib
        self._clock = clock
        self.has_clock = clock is not None
        self._made = 0
        self.hosts: dict[str, Host] = {}
        for _ in range(size):
            self._make()
        everyone = ",".join(f"{host.name}={host.member.peer_url}" for host in self.hosts.values())
        for host in self.hosts.values():
            host.member.flags["initial-cluster"] = everyone
            host.former = former
        for _ in range(readers):
            self._make().member.is_reader = True
        self.endpoints = [host.member.client_url for host in self.hosts.values()]
        self.client = Client(self.endpoints, timeout_s=10.0)

    def _make(self) -> Host:
        self._made += 1
        name, kind = f"m{self._made}", list(KINDS)[self._made % len(KINDS)]
        disk = Disk(self._directory / f"{name}.disk", kind, self._disk_mib)
        host = Host(self.network, name, self._directory, disk, self._clock)
        self.hosts[host.name] = host
        return host

    @property
    def voters(self) -> list[Host]:
        return [host for host in self.hosts.values() if not host.member.is_reader]

    @property
    def readers(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.member.is_reader]

    async def start(self) -> None:
        """Start the voters, add the readers, and wait until every member serves."""
        for host in self.voters:
            host.start(self.chance)
        for host in self.voters:
            await asyncio.to_thread(host.member.wait_serving, _SETTLE_S)
        # Nothing is written yet, so the first reader needn't wait for --feature-level-delay.
        for host in self.readers:
            await self.join(host)
        await self.until_healthy()

    async def until_healthy(self) -> None:
        """Wait until every member serves.

        Raises:
            TimeoutError: a member has ended, or does not serve in time.
        """
        await asyncio.gather(
            *(asyncio.to_thread(host.member.wait_serving, _SETTLE_S) for host in self.hosts.values())
        )

    async def close(self) -> None:
        """Kill everything."""
        await self.client.close()
        for host in self.hosts.values():
            host.member.kill()

    def keep_data(self) -> None:
        """Copy the members' data to the output folder, because the disks disappear with the run."""
        for host in self.hosts.values():
            data_dir = host.member.data_dir
            if data_dir.exists():
                shutil.copytree(data_dir, self._directory / f"{host.name}.data", dirs_exist_ok=True)

    async def status(self, host: Host) -> rpc_pb2.StatusResponse | None:
        """The status of a member, or None if it doesn't answer."""
        try:
            return await self.client.maintenance.status(host.member.client_url, timeout_s=1.0)
        except KvClientError:
            return None

    async def leader(self) -> Host:
        """Wait for a leader. Return the one of the latest term."""
        async with asyncio.timeout(_SETTLE_S):
            while True:
                running = [host for host in self.hosts.values() if host.member.is_running]
                answers = await asyncio.gather(*(self.status(host) for host in running))
                leading = [
                    (answer.raftTerm, host.name)
                    for host, answer in zip(running, answers, strict=True)
                    if answer is not None and answer.leader == answer.header.member_id != 0
                ]
                if leading:
                    return self.hosts[max(leading)[1]]
                await asyncio.sleep(_POLL_S)

    async def member_id(self, host: Host) -> int:
        """The current ID of the member on a host.

        Raises:
            LookupError: the member was removed and has not joined again.
        """
        for member in (await self.client.cluster.list_members()).members:
            if host.member.peer_url in member.peerURLs:
                return member.ID
        raise LookupError(f"{host.name} is not a member")

    # The work of an operator.

    async def replace(self, host: Host) -> None:
        """Replace a stopped member with a new one on an empty disk."""
        former = await self.member_id(host)
        await self.insist(lambda: self.client.cluster.remove_member(former), done=_GONE)
        host.member.wipe()
        await self.join(host)

    async def grow(self) -> Host:
        """Add a member."""
        host = self._make()
        await self.join(host)
        return host

    async def shrink(self, host: Host) -> int | None:
        """Remove a member and its host. Return its exit status, or None if it had to be killed."""
        leaving = await self.member_id(host)
        await self.insist(lambda: self.client.cluster.remove_member(leaving), done=_GONE)
        try:
            status: int | None = await asyncio.to_thread(host.member.wait_exit, EXIT_TIMEOUT_S)
        except TimeoutError:
            status = None
        host.member.kill()
        del self.hosts[host.name]
        self.network.remove(host.name)
        return status

    async def join(self, host: Host) -> None:
        """Add a member to the cluster and start it. Unless it is a reader, promote it."""
        url = host.member.peer_url
        if host.member.is_reader:
            await self.insist(lambda: self.client.cluster.add_reader([url]), done=_ADDED)
        else:
            await self.insist(lambda: self.client.cluster.add_member([url], is_learner=True), done=_ADDED)
        host.member.flags["initial-cluster-state"] = "existing"
        host.member.flags["initial-cluster"] = ",".join(
            f"{each.name}={each.member.peer_url}" for each in dict.fromkeys([*self.voters, host])
        )
        host.start(self.chance)
        if host.member.is_reader:
            return
        joined = await self.member_id(host)
        await self.insist(lambda: self.client.cluster.promote_member(joined), done=_PROMOTED)

    async def insist(self, action: Callable[[], Awaitable[object]], *, done: str = "") -> None:
        """Repeat an action until the cluster accepts it.

        The cluster refuses changes until the members have been connected for a while, and promotions until
        the learner has caught up. If an error text ends with ``done``, an earlier attempt succeeded and its
        answer was lost.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _SETTLE_S
        while True:
            try:
                await action()
                return
            except KvClientError as error:
                if done and error.text.endswith(done):
                    return
                if loop.time() >= deadline_s:
                    raise
            await asyncio.sleep(0.2)

    def others(self, hosts: Sequence[Host]) -> list[str]:
        """Names of all members but these."""
        names = {host.name for host in hosts}
        return [name for name in self.hosts if name not in names]
