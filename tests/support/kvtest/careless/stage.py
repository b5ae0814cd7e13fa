"""Members under a real memory limit, on which a story of ordinary users is played."""

import itertools
import random
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path

import grpc
from kvtest.careless.trial import Settings
from kvtest.careless.users import User
from kvtest.memory_limit import memory_group, used_mib
from kvtest.processes import ClusterProcesses, server_command
from kvtest.waiting import DEADLINE_S, wait_until

__all__ = ["Stage", "under"]

#: Nobody may be refused while all members use less than this part of their limit.
FREE_PART = 0.7
#: What `autoRestore` adds to the revision of a backup that is 14 days old.
BUMP = 14 * 86_400 * 250_000 + 10**9
#: The answers to a repeated call that an earlier attempt has carried out.
_DONE = ("NOT_FOUND", "OUT_OF_RANGE")


def under(prefix: bytes) -> dict:
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


class Stage:
    """Has ``run``, ``notes`` and ``broken`` like a ``Trial``.  All calls come from one address."""

    def __init__(
        self, story: Callable[["Stage"], None], settings: Settings, directory: Path, size: int, seed: int = 0
    ) -> None:
        self._story, self._settings, self._directory = story, settings, directory
        flags = {"election-timeout": "3000", "quota-backend-bytes": str(8 << 30)}
        self.cluster = ClusterProcesses(directory, size, flags=flags)
        self.limit_mib = settings.limit_mib
        #: Long keys only save time.
        self.key_bytes = random.Random(seed).choice((200, 600, 1000)) if seed else 2000
        self.broken: list[str] = []
        self.notes: list[str] = []
        self._stack = ExitStack()

    def run(self) -> None:
        with self._stack as stack:
            self._groups = [stack.enter_context(memory_group(self.limit_mib << 20)) for _ in self.cluster]
            for member, group in zip(self.cluster, self._groups, strict=True):
                member.command = (*group.command()[: -len(server_command())], *self._settings.command)
            stack.callback(self.cluster.stop)
            try:
                self._story(self)
            except (grpc.RpcError, OSError, RuntimeError, AssertionError) as error:
                self.broken.append(error.details()[:200] if isinstance(error, grpc.RpcError) else repr(error))
            if kills := sum(group.kills for group in self._groups):
                self.broken.append(f"{kills} members were killed for memory")
            self.broken += [f"{member.name} has died" for member in self.cluster if not member.is_running]

    def start(self, **flags: object) -> None:
        """Start the members, or start them again."""
        self.cluster.stop()
        for member in self.cluster:
            member.flags |= {name.replace("_", "-"): str(value) for name, value in flags.items()}
        self.cluster.start(DEADLINE_S)
        self._users = itertools.cycle([self._stack.enter_context(User(member)) for member in self.cluster])

    def resize(self, limit_mib: int) -> None:
        self.limit_mib = limit_mib
        for group in self._groups:
            group.resize(limit_mib << 20)

    def restore(self) -> None:
        """Replace the cluster with its own backup, at a much higher revision."""

        def kvctl(*arguments: object) -> None:
            program = Path(sys.executable).with_name("kvctl")
            subprocess.run([program, "snapshot", *arguments], check=True, capture_output=True)

        file = self._directory / "backup.db"
        kvctl("save", file, f"--endpoints={self.cluster[0].client_url}", f"--dial-timeout={DEADLINE_S:.0f}s")
        self.cluster.stop()
        for member in self.cluster:
            shutil.rmtree(member.flags["data-dir"])
            names = ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")
            given = [f"--{name}={member.flags[name]}" for name in names]
            kvctl("restore", file, *given, f"--bump-revision={BUMP}", "--mark-compacted")
        self.start()

    @property
    def used_mib(self) -> int:
        return max(map(used_mib, self.cluster))

    @property
    def warns(self) -> bool:
        return any(member.status().memoryWarning for member in self.cluster)

    def user(self) -> User:
        """Return a connection to each member in turn."""
        return next(self._users)

    def call(self, method: str, **fields: object):
        """Make a call that must not be refused.  Repeat it if it times out, as on a busy machine."""

        def attempt() -> list | None:
            """The answer is in a list, because that of a failed transaction is false."""
            try:
                return [self.user().call(method, DEADLINE_S, **fields)]
            except grpc.RpcError as error:
                if method in ("Lease.LeaseRevoke", "KV.Compact") and error.code().name in _DONE:
                    return [True]
                if "timed out" not in error.details():
                    raise

        return wait_until(attempt, method)[0]

    def is_served(self, method: str, **fields: object) -> bool:
        try:
            self.call(method, **fields)
        except grpc.RpcError as error:
            if "reason=MemoryFull" not in error.details():
                raise
            return False
        return True

    def puts(self, prefix: bytes, number: int, **fields: object) -> dict:
        """Return the nth transaction of 100 keys."""
        keys = [(b"%b%06d-%02d" % (prefix, number, n)).ljust(self.key_bytes, b"k") for n in range(100)]
        return {"success": [{"request_put": {"key": key, "value": b"v", **fields}} for key in keys]}

    def batches(self, part: float) -> range:
        """Return the numbers of as many ``puts`` as take this part of the limit."""
        return range(int(part * (self.limit_mib << 20)) // (100 * (self.key_bytes + 40)))

    def fill(self, prefix: bytes, numbers: Iterable[int]) -> None:
        for number in numbers:
            self.call("KV.Txn", **self.puts(prefix, number))

    def flood(self, request: Callable[[int], dict]) -> int:
        """Send transactions until every member refuses them.  Return how many were sent."""
        number = 0
        while self.is_served("KV.Txn", **request(number)):
            number += 1
        self.note_refusal()
        while any(self.is_served("KV.Txn", **request(number)) for _ in self.cluster):
            number += 1
        return number

    def note_refusal(self) -> None:
        used = self.used_mib
        text = f"first refused at {used} of {self.limit_mib} MiB, {used / self.limit_mib:.0%}"
        (self.notes if used > FREE_PART * self.limit_mib else self.broken).append(text)

    def compact(self) -> None:
        self.call("KV.Compact", revision=self.call("KV.Range", key=b"any").header.revision)

    def recovers(self, prefix: bytes) -> None:
        """Check that much can be written again."""
        # On a busy machine, compacting 400 MiB of long keys takes minutes.
        wait_until(lambda: not self.warns, "the warning ends", timeout_s=600)
        self.fill(prefix, self.batches(0.03))
