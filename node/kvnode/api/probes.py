"""Answers for probes: whether this member is alive, ready and healthy.

Liveness checks only this process, because a restart would not bring back missing peers.  Readiness needs a
quorum, so that load balancers send requests only to members that can serve them.  The names of the checks and
the texts of the answers are etcd's.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import NamedTuple

from kvnode.api.gate import Gate
from kvnode.pb.rpc_pb2 import AlarmType, RangeRequest
from kvnode.read.range_read import execute_range
from kvnode.server.core.outcomes import resolver
from kvnode.server.errors import NoLeaderError
from kvnode.status import KvError, ReasonCode

__all__ = ["CheckResult", "HealthAnswer", "Probes"]

#: How often to check whether the disk has stalled, while a read waits.
DISK_CHECK_S = 0.2

Check = Callable[[], Awaitable[None]]


class CheckResult(NamedTuple):
    """Outcome of one check; ``failure`` is empty if it passed."""

    name: str
    failure: str


class CheckCounts:
    """Results of one check so far."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0
        #: The latest result.
        self.is_passing = False


class HealthAnswer(NamedTuple):
    """Outcome of ``/health``; ``reason`` is empty if healthy."""

    is_healthy: bool
    reason: str


class _FailedCheckError(Exception):
    """A check has failed for a reason that is not a ``KvError``."""


class Probes:
    """The checks of one member."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        self.departure = gate.member.departure
        self.live_checks: Mapping[str, Check] = {"serializable_read": self._serializable_read}
        self._voter_checks: Mapping[str, Check] = {
            "data_corruption": self._data_corruption,
            # Not in etcd: while the disk stalls, this member can answer no writes and, soon, no reads.
            "disk_io": self._disk_io,
            "serializable_read": self._serializable_read,
            "linearizable_read": self._linearizable_read,
            "non_learner": self._non_learner,
            # Not in etcd either: the cluster must know this member's URLs, and Kubernetes must stop sending
            # requests to a member before it is gone.
            "published": self._published,
            "not_stopping": self._not_stopping,
            # Unlike ``linearizable_read``, this never fails on all members at once.
            "not_aside": self._not_aside,
        }
        # A reader (a member that never votes) is judged by its reads of the last few seconds, so that a
        # single slow read doesn't fail the probe.
        self._reader_checks: Mapping[str, Check] = {
            **{name: check for name, check in self._voter_checks.items() if name != "linearizable_read"},
            "caught_up": self._caught_up,
        }
        self.health_successes = 0
        self.health_failures = 0
        #: By type (``livez`` or ``readyz``) and name of the check.
        self.check_counts: dict[tuple[str, str], CheckCounts] = {}

    @property
    def ready_checks(self) -> Mapping[str, Check]:
        return self._reader_checks if self._member.state.is_reader else self._voter_checks

    @property
    def single_ready_checks(self) -> Mapping[str, Check]:
        """The checks of ``/readyz/NAME``.  A probe that was written for etcd must work on a reader too."""
        return {**self._voter_checks, **self.ready_checks, "can_serve": self._can_serve}

    @property
    def cluster_version(self) -> str:
        """The version that all members support, as far as this one knows."""
        return str(self._member.applier.cluster_version.version)

    @property
    def has_joined(self) -> bool:
        """Whether clients may be served; until then the store may be empty or outdated."""
        return self._member.is_published

    async def run(
        self, kind: str, checks: Mapping[str, Check], *, excluded: Collection[str] = ()
    ) -> list[CheckResult]:
        """Run the checks of one type, ``livez`` or ``readyz``, one after the other."""
        results = []
        for name, check in checks.items():
            if name in excluded:
                continue
            failure = await self._failure_of(check)
            counts = self.check_counts.setdefault((kind, name), CheckCounts())
            counts.is_passing = not failure
            if failure:
                counts.failed += 1
            else:
                counts.passed += 1
            results.append(CheckResult(name, failure))
        return results

    async def health(self, *, serializable: bool, excluded_alarms: Collection[str]) -> HealthAnswer:
        """Answer the older ``/health``, which combines alarms, leader and a read."""
        answer = await self._health(serializable, excluded_alarms)
        if answer.is_healthy:
            self.health_successes += 1
        else:
            self.health_failures += 1
        return answer

    async def _health(self, serializable: bool, excluded_alarms: Collection[str]) -> HealthAnswer:
        for _, alarm in self._member.applier.alarms:
            if alarm == AlarmType.CORRUPT and not self._member.applier.is_corrupt:
                continue  # another member is corrupt and will stop; this one can serve
            name = AlarmType.Name(AlarmType.ValueType(alarm))
            if name not in excluded_alarms:
                return HealthAnswer(False, f"ALARM {name}")
        if not serializable and self._member.consensus.node.is_leaderless:
            return HealthAnswer(False, "RAFT NO LEADER")
        if not serializable and not self._member.is_published:
            return HealthAnswer(False, "NOT PUBLISHED")
        if not serializable and self._member.disk.stalled_s:
            return HealthAnswer(False, "DISK STALLED")
        failure = await self._failure_of(self._serializable_read if serializable else self._linearizable_read)
        return HealthAnswer(False, f"RANGE ERROR:{failure}") if failure else HealthAnswer(True, "")

    async def _failure_of(self, check: Check) -> str:
        try:
            await check()
        except KvError as error:
            return error.message
        except _FailedCheckError as error:
            return str(error)
        except asyncio.CancelledError:
            raise
        except Exception as error:
            # Probes matter most when something is broken, so any error becomes the answer.
            return f"{type(error).__name__}: {error}"
        return ""

    async def _serializable_read(self) -> None:
        execute_range(self._member.applier.store, RangeRequest(key=b"\0", limit=1, keys_only=True))

    async def _linearizable_read(self) -> None:
        """Read, but fail as soon as there is no leader, so that the probe is answered at once."""
        member = self._member
        await self._disk_io()
        if member.consensus.node.leader_id:
            await self._not_aside()
        loop = asyncio.get_running_loop()
        read: asyncio.Future[None] = loop.create_future()
        end = resolver(read)
        timer: asyncio.TimerHandle

        def check_leader() -> None:
            if member.consensus.node.is_leaderless:
                end(NoLeaderError())

        def check() -> None:
            nonlocal timer
            timer = loop.call_later(DISK_CHECK_S, check)
            check_leader()  # an early election may have failed
            if not read.done() and (failure := self._disk_failure()):
                read.set_exception(failure)

        unsubscribe = member.consensus.on_leader_change(check_leader)
        timer = loop.call_later(DISK_CHECK_S, check)
        try:
            check_leader()
            member.consensus.linearizable(end, is_urgent=True)
            await read
        finally:
            unsubscribe()
            timer.cancel()
        await self._disk_io()

    async def _data_corruption(self) -> None:
        if self._member.applier.is_corrupt or self._member.applier.has_corrupt_data:
            raise _FailedCheckError("alarm activated: CORRUPT")

    async def _disk_io(self) -> None:
        if failure := self._disk_failure():
            raise failure

    def _disk_failure(self) -> _FailedCheckError | None:
        if stalled_s := self._member.disk.stalled_s:
            return _FailedCheckError(f"a write to the disk has been under way for {stalled_s:.1f} s")
        return None

    async def _published(self) -> None:
        if not self._member.is_published:
            raise _FailedCheckError("the cluster does not know this member's name and client URLs yet")

    async def _non_learner(self) -> None:
        if self._member.state.is_learner:
            raise _FailedCheckError("not supported for learner")

    async def _caught_up(self) -> None:
        if problem := self._member.readers.problem:
            raise _FailedCheckError(problem)

    async def _can_serve(self) -> None:
        check = self._member.self_check
        if not check.can_serve:
            tag = ReasonCode.CANNOT_SERVE.tag(
                catching_up=check.is_catching_up, aside=self.departure.is_aside, stalled=check.is_disk_stalled
            )
            raise _FailedCheckError(f"{check.problem} {tag}")

    async def _not_aside(self) -> None:
        if refusal := self.departure.refusal():
            raise _FailedCheckError(refusal)

    async def _not_stopping(self) -> None:
        if self._gate.is_stopping:
            raise _FailedCheckError("this member is shutting down")
