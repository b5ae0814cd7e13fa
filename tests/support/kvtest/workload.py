"""Writers that repeat each write until it succeeds, and checks that no acknowledged write is lost."""

import asyncio
import itertools
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from kvclient import FutureRevisionError, KvClientError, TlsConfig, prefix
from kvclient._services.client import Client
from kvtest.effort import IS_THOROUGH
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

__all__ = ["Writer", "check_kept", "equal_hashes", "writing"]

#: Time limit for one attempt. It is longer than an election, so that a member can wait for a new leader.
ATTEMPT_S = 8.0
#: Deadline for things that take a second or two on an idle machine, but longer on a busy one.

#: A writer keeps its full speed for this long after a test has waited for it, because a fault comes next.
_SPRINT_S = 1.0


class Writer:
    """Puts numbered keys, one after another. It repeats each put until it is acknowledged.

    While the test waits for something else, it slows down to 50 writes a second, except in nightly jobs.

    Attributes:
        revisions: The revision at which each key was acknowledged.
        errors: Errors of failed attempts, which were repeated.
    """

    def __init__(self, client: Client, prefix: str) -> None:
        self._client = client
        self.prefix = prefix
        self.revisions: dict[str, int] = {}
        self.errors: list[KvClientError] = []
        self._times_s: list[float] = []
        self._sprint_end_s = math.inf

    @property
    def count(self) -> int:
        """Number of acknowledged writes."""
        return len(self.revisions)

    def longest_gap_s(self, since_s: float = 0.0) -> float:
        """The longest time between two acknowledgements after ``since_s`` (monotonic)."""
        times = [t for t in self._times_s if t >= since_s]
        return max(
            (b - a for a, b in itertools.pairwise([*([since_s] if since_s else []), *times])), default=0.0
        )

    async def run(self) -> None:
        """Write until cancelled."""
        for number in itertools.count():
            key = f"{self.prefix}{number:06}"
            while key not in self.revisions:
                try:
                    response = await self._client.put(key, str(number), timeout_s=ATTEMPT_S)
                except KvClientError as error:
                    self.errors.append(error)
                    # Pause before the next attempt, in case no member is reachable.
                    await asyncio.sleep(0.01)
                else:
                    self.revisions[key] = response.header.revision
                    self._times_s.append(time.monotonic())
            if time.monotonic() > self._sprint_end_s and not IS_THOROUGH:
                await asyncio.sleep(0.02)

    async def more(self, count: int, timeout_s: float = DEADLINE_S) -> None:
        """Wait until ``count`` more writes are acknowledged."""
        goal, self._sprint_end_s = self.count + count, math.inf
        await until(lambda: self.count >= goal, what=f"{count} further writes", timeout_s=timeout_s)
        self._sprint_end_s = time.monotonic() + _SPRINT_S


@asynccontextmanager
async def writing(
    endpoints: Sequence[str], *, count: int = 2, tls: TlsConfig | None = None
) -> AsyncIterator[list[Writer]]:
    """Run ``count`` writers. Each has its own client, which starts at another endpoint."""
    clients = [
        Client([*endpoints[n % len(endpoints) :], *endpoints[: n % len(endpoints)]], tls=tls)
        for n in range(count)
    ]
    writers = [Writer(client, f"writer-{n}/") for n, client in enumerate(clients)]
    tasks = [asyncio.create_task(writer.run()) for writer in writers]
    try:
        for writer in writers:
            await writer.more(1)
        yield writers
    finally:
        for task in tasks:
            task.cancel()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        for client in clients:
            await client.close()
    for outcome in outcomes:
        if not isinstance(outcome, asyncio.CancelledError):
            raise outcome or AssertionError("a writer ended by itself")


async def check_kept(client: Client, writers: Sequence[Writer]) -> None:
    """Check that every acknowledged write is there, and that revisions are in the order of the writes."""
    for writer in writers:
        promised = dict(writer.revisions)  # copy it: the writer may still run
        found: dict[str, tuple[bytes, int]] = {}
        async for page in client.pages(prefix(writer.prefix)):
            found |= {record.key.decode(): (record.value, record.mod_revision) for record in page.kvs}
        lost = [key for key in promised if key not in found]
        assert not lost, f"{len(lost)} of {len(promised)} acknowledged writes are lost: {lost[:5]}"
        for key, revision in promised.items():
            value, mod_revision = found[key]
            assert value == str(int(key.removeprefix(writer.prefix))).encode()
            # An attempt without an answer may also have been carried out, even after the acknowledged one.
            assert mod_revision >= revision or writer.errors, f"{key} went back to {mod_revision}"
        revisions = list(promised.values())
        assert revisions == sorted(set(revisions)), "a later write was acknowledged at an earlier revision"


async def equal_hashes(cluster: ClusterProcesses, tls: TlsConfig | None = None) -> tuple[int, int]:
    """Wait until all running members have the same hash at the current revision. Return revision and hash."""
    endpoints = [member.client_url for member in cluster if member.is_running]
    async with Client(endpoints, tls=tls) as client:
        revision = (await client.range("\0", count_only=True)).header.revision
        hashes: dict[str, tuple[int, int]] = {}

        async def hashed(endpoint: str) -> bool:
            try:
                answer = await client.maintenance.hash_kv(endpoint, revision=revision)
            except FutureRevisionError:
                return False
            hashes[endpoint] = (answer.hash, answer.compact_revision)
            return True

        async def all_equal() -> bool:
            answered = [await hashed(endpoint) for endpoint in endpoints]
            # A follower may still be compacting when the others have finished.
            compacted = {compact_revision for _, compact_revision in hashes.values()}
            return all(answered) and len(compacted) == 1

        await until(all_equal, what=f"all members at revision {revision}")
        assert len(set(hashes.values())) == 1, f"members differ at revision {revision}: {hashes}"
        return revision, next(iter(hashes.values()))[0]
