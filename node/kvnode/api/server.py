"""All services of one member, as methods for a transport."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvnode.api.audit import audited
from kvnode.api.auth.passwords import Passwords
from kvnode.api.auth.token_wait import is_token_ahead, wait_for_token
from kvnode.api.auth.user_hold import UserHold
from kvnode.api.dispatch import dispatched
from kvnode.api.gate import Gate
from kvnode.api.load.usage import EXTRA_WORK
from kvnode.api.policy import Rpc
from kvnode.api.port import Call, Method
from kvnode.api.probes import Probes
from kvnode.api.services.auth import AuthService
from kvnode.api.services.cluster import ClusterService
from kvnode.api.services.concurrency.election import ElectionService
from kvnode.api.services.concurrency.lock import LockService
from kvnode.api.services.concurrency.queueing import Queueing
from kvnode.api.services.follow import FollowService
from kvnode.api.services.health import HealthService
from kvnode.api.services.history import HistoryService
from kvnode.api.services.kv import KvService
from kvnode.api.services.lease import LeaseService
from kvnode.api.services.load import LoadService
from kvnode.api.services.maintenance import MaintenanceService
from kvnode.api.services.quotas import QuotaService
from kvnode.api.services.watch import WatchService
from kvnode.api.streams import Streams
from kvnode.status import KvError

if TYPE_CHECKING:
    from kvnode.logs.audit import AuditLog
    from kvnode.server.member import Member

__all__ = ["Services"]


class Services:
    """Created once the member knows its identity; methods missing here are unimplemented."""

    def __init__(
        self,
        member: Member,
        audit: AuditLog | None = None,
        awaited_role: str = "",
        *,
        awaits_login: bool = False,
    ) -> None:
        gate = self.gate = Gate(member, awaits_login=awaits_login)
        self.streams = Streams(gate)
        self.probes = Probes(gate)
        self._passwords = Passwords(
            member.config.bcrypt_cost, lambda host, cost_us: gate.meter.count(host, None, EXTRA_WORK, cost_us)
        )
        self._watch = WatchService(gate, self.streams)
        self._load = LoadService(gate)
        leases = LeaseService(gate, self.streams)
        queueing = Queueing(gate, leases)
        hold = UserHold(gate, awaited_role)
        self.rpcs: Sequence[Rpc] = (
            *KvService(gate, self.streams).rpcs(),
            *self._watch.rpcs(),
            *leases.rpcs(),
            *ClusterService(gate).rpcs(),
            *MaintenanceService(gate, self.streams).rpcs(),
            *AuthService(gate, self._passwords, hold).rpcs(),
            *HealthService(gate, self.streams).rpcs(),
            *FollowService(gate, self.streams).rpcs(),
            *HistoryService(gate).rpcs(),
            *self._load.rpcs(),
            *QuotaService(gate).rpcs(),
            *LockService(gate, queueing).rpcs(),
            *ElectionService(gate, self.streams, queueing).rpcs(),
        )
        self.audit = audit
        self.methods: list[Method] = []
        for bare, policy in self.rpcs:
            method = dispatched(gate, hold.guard(bare), policy.token)
            if audit is not None and policy.audit is not None:
                audit.logged_fields[method.path] = frozenset(policy.audit.split())
                method = audited(gate, audit, method)
            self.methods.append(method)

    async def refusal_of(self, call: Call) -> KvError | None:
        """Return why a caller is not accepted, or None if it is accepted or auth is off."""
        try:
            if is_token_ahead(self.gate, call):
                await wait_for_token(self.gate, call)
            self.gate.caller(call)
        except KvError as error:
            return error.without_frames()
        return None

    @property
    def watch_streams(self) -> int:
        """The number of open watch streams."""
        return self._watch.catch_up.streams

    def end_long_calls(self) -> None:
        """End the same calls as ``close``, but keep accepting new ones."""
        self.streams.end_long_lived()
        self.gate.end_cancellable_calls()

    def close(self) -> None:
        """End streams, and calls that may wait for minutes, such as Lock calls.  Other calls go on.

        From now on the probes report that this member is stopping.
        """
        self.streams.close()
        self.gate.end_cancellable_calls()
        self._passwords.close()
        self._load.close()
        self.gate.admission.quotas.close()
