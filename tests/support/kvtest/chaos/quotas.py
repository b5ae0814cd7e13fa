"""A noisy client that floods prefixes with quotas, and the checks of these quotas."""

import asyncio
import random
from collections import defaultdict
from contextlib import suppress
from itertools import count

from kvclient import KvClientError, NoQuotasError, QuotaExceededError, prefix
from kvclient.aio import Client
from kvclient.keys import everything
from kvclient.txn import op_put
from kvnode.pb.quota_pb2 import QuotaUsageResponse
from kvtest.chaos.checks import Reference
from kvtest.processes import MemberProcess
from kvtest.sim.recount import recount

__all__ = ["NoisyClient", "check_usage", "counted_usage"]

_PREFIX = "flood/"
_MAX_KEYS = 100
#: Each burst has this many transactions at once, of this many puts. Most are refused, so the history that
#: the run keeps in memory stays small.
_BURST, _PUTS = 100, 20
_PAUSE_S = 2.0


class NoisyClient:
    def __init__(self, seed: int) -> None:
        self._chance = random.Random(seed)
        self._numbers = count()
        #: The values of the transactions that a quota has refused.
        self.refused: set[str] = set()

    async def run(self, client: Client, is_ending: asyncio.Event) -> None:
        while not is_ending.is_set():
            with suppress(KvClientError):  # a fault, or an upgrade that has not reached the feature level
                await self._burst(client)
            await asyncio.sleep(_PAUSE_S)

    async def _burst(self, client: Client) -> None:
        await client.quotas.set(f"{_PREFIX}*/", max_keys=_MAX_KEYS, max_bytes_per_second=8000)
        if self._chance.random() < 0.2:  # so that faults also hit a count
            await client.quotas.delete("*/")
        await client.quotas.set("*/", max_bytes=100_000, report_only=True)
        await client.delete(prefix(self._child()))
        await asyncio.gather(*(self._write(client) for _ in range(_BURST)))

    def _child(self) -> str:
        return f"{_PREFIX}{self._chance.randrange(3)}/"

    async def _write(self, client: Client) -> None:
        child, value = self._child(), f"noise-{next(self._numbers)}"
        numbers = self._chance.sample(range(10 * _MAX_KEYS), _PUTS)
        try:
            await client.txn([], [op_put(f"{child}{number}", value) for number in numbers])
        except KvClientError as error:
            if isinstance(error, QuotaExceededError):
                self.refused.add(value)

    def check(self, reference: Reference) -> list[str]:
        """No child ever had too many keys, and nothing of a refused transaction was written."""
        problems, children = [], defaultdict[str, set[str]](set)
        for revision, changes in sorted(reference.changes.items()):
            for change in (change for change in changes if change.key.startswith(_PREFIX)):
                keys = children[change.key.rpartition("/")[0]]
                (keys.discard if change.value is None else keys.add)(change.key)
                if len(keys) > _MAX_KEYS or change.value in self.refused:
                    problems.append(f"{change} at {revision} was refused or over the limit: {len(keys)} keys")
        return problems


async def counted_usage(client: Client) -> QuotaUsageResponse:
    """Wait until all keys are counted."""
    async with asyncio.timeout(120):
        while (found := await client.quotas.usage()).is_counting:
            await asyncio.sleep(0.1)
    return found


async def check_usage(member: MemberProcess) -> list[str]:
    async with Client(member.client_url, timeout_s=30.0) as client:
        try:
            found, rules = await counted_usage(client), (await client.quotas.list()).rules
        except NoQuotasError:  # the run ended before this member was upgraded
            return []
        pages = client.pages(everything(), revision=found.header.revision)
        values = {pair.key: pair.value async for page in pages for pair in page.kvs}
    told = {(each.prefix, (each.used_keys, each.used_bytes)) for each in found.usages}
    right = {each for rule in rules for each in recount(rule.prefix, values).items()}
    return [] if told == right else [f"{member.name} has the usage {told - right}, not {right - told}"]
