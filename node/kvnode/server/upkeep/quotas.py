"""Background jobs for per-prefix quotas.

A *rule* limits the keys, bytes or write rate under a prefix, and the *ledger* (``applier.quotas``) tracks the
usage.  When a rule is added, the existing keys must be counted.  The leader proposes a series of QUOTA_COUNT
commands for that, each of which makes all members count some more keys.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from kvnode.apply.commands import CommandKind
from kvnode.apply.quotas.report import fullest
from kvnode.apply.quotas.rules import printable_prefix
from kvnode.auth.caller import MEMBER
from kvnode.base.beat import align_to_tick
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.pb.quota_pb2 import QuotaUsage
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State

__all__ = ["Quotas"]

POLL_INTERVAL_S: Final = 1.0
#: One QUOTA_COUNT command counts this many keys, which delays other writes by a few milliseconds.
SLICE_KEYS = 500
_MAX_SLICE_KEYS: Final = 20_000
#: Metrics report this many of the fullest prefixes.
REPORTED_PREFIXES: Final = 20
#: The search for the fullest prefixes is throttled to this many prefixes a second on average.
_PREFIXES_PER_S: Final = 2000
#: A member that catches up applies many old writes in a short time.  So writes older than this don't count
#: against a rate limit.
_RECENT_MS: Final = 5000
_WARN_EVERY_S: Final = 60.0

log = logging.getLogger(__name__)


class Quotas:
    """Counts keys for new rules, and reports full prefixes.  ``now_ms`` returns the cluster's time."""

    def __init__(self, consensus: Consensus, state: State, now_ms: Callable[[], int]) -> None:
        self._consensus = consensus
        self._state = state
        self._now_ms = now_ms
        self._loop = asyncio.get_running_loop()
        self.fullest: Sequence[QuotaUsage] = ()
        self._warned_s: dict[bytes, float] = {}

    async def count_keys(self) -> None:
        """As leader, have all members count the keys of new rules, and drop the usage of deleted ones."""
        operations = self._state.applier.store.operations
        while True:
            # Poll faster while keys are uncounted, because after a restore writes block until the count is
            # done.
            pause_s = POLL_INTERVAL_S / 10 if self._state.applier.quotas.uncounted else POLL_INTERVAL_S
            # ``sleep`` evaluates its condition after every applied batch, so use the cheap ``_has_quotas``
            # instead of ``_has_uncounted``.
            await self._state.sleep(pause_s, self._has_quotas)
            puts = operations.puts
            while self._has_to_count():
                # Count more keys than clients have added meanwhile, or the count might never finish.
                limit = min(SLICE_KEYS + operations.puts - puts, _MAX_SLICE_KEYS)
                puts = operations.puts
                await self._consensus.propose_and_wait(CommandKind.QUOTA_COUNT, b"%d" % limit, MEMBER)

    def _has_to_count(self) -> bool:
        applier = self._state.applier
        may_count = applier.features.allows(CommandKind.QUOTA_COUNT) and not applier.following.is_filling
        return self._consensus.node.is_leader and may_count and self._has_uncounted()

    def _has_quotas(self) -> bool:
        ledger = self._state.applier.quotas
        return bool(ledger.table.by_pattern or ledger.obsolete)

    def _has_uncounted(self) -> bool:
        ledger = self._state.applier.quotas
        return bool(ledger.obsolete or ledger.uncounted)

    async def settle_rates(self) -> None:
        """Tell the ledger which writes of other members are recent enough to count against a rate."""
        while True:
            await self._state.until(self._has_quotas)
            self._state.applier.quotas.recent_ms = self._now_ms() - _RECENT_MS
            await asyncio.sleep(align_to_tick(POLL_INTERVAL_S))

    async def watch_usage(self) -> None:
        """Keep ``fullest`` up to date for the metrics, and log the prefixes that are full."""
        while True:
            await self._state.sleep(
                POLL_INTERVAL_S, lambda: bool(self._state.applier.quotas.table.by_pattern or self.fullest)
            )
            table = self._state.applier.quotas.table
            found = await this_scheduler().run(fullest(table, REPORTED_PREFIXES), Priority.UPKEEP)
            self.fullest = found.usages
            self._warn()
            await asyncio.sleep(found.count / _PREFIXES_PER_S)

    def _warn(self) -> None:
        now_s = self._loop.time()
        self._warned_s = {key: at_s for key, at_s in self._warned_s.items() if at_s > now_s - _WARN_EVERY_S}
        for usage in self.fullest:
            if usage.used_ratio >= 0.9 and usage.prefix not in self._warned_s:
                self._warned_s[usage.prefix] = now_s
                log.warning(
                    "prefix %r uses %d %% of its quota, with %d keys and %d bytes; see `kvctl quota usage`",
                    printable_prefix(usage.prefix),
                    100 * usage.used_ratio,
                    usage.used_keys,
                    usage.used_bytes,
                )
