"""The leader lists the keys of a lease in steps."""

import asyncio
from types import SimpleNamespace
from typing import Any

from kvnode.base.scheduler import MIN_S
from kvnode.base.steps import ITEMS_PER_STEP
from kvnode.lease.lessor import Lease, Lessor
from kvnode.pb.rpc_pb2 import LeaseTimeToLiveResponse
from kvnode.server.leases import _TTL, Leases
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvtest.members.local_member import local_config
from kvtest.members.scheduling import count_time_by_looks


async def test_many_keys_are_listed_in_several_turns() -> None:
    """Listing 300,000 at once would keep the event loop busy for 0.6 s."""
    keys = {b"%06d" % number for number in range(5 * ITEMS_PER_STEP)}
    lessor = Lessor([Lease(7, 60)])
    for key in keys:
        lessor.attach(key, 7)
    lessor.promote(asyncio.get_running_loop().time(), 0.0)
    answers: dict[str, Any] = {}
    state: Any = SimpleNamespace(applier=SimpleNamespace(lessor=lessor), written=lambda: asyncio.sleep(0))
    consensus: Any = SimpleNamespace(confirm_linearizable=lambda: asyncio.sleep(0))
    calls: Any = SimpleNamespace(serve=answers.__setitem__, serve_with_term=answers.__setitem__)
    Leases(local_config(), consensus, state, calls, MemberStats(), MemoryBudget())
    count_time_by_looks(MIN_S)  # each step uses up its turn
    listing = asyncio.ensure_future(answers["lease_time_to_live"](_TTL.pack(7, True)))
    turns = 0
    while not listing.done():
        await asyncio.sleep(0)
        turns += 1
    answer = LeaseTimeToLiveResponse.FromString(listing.result())
    assert (answer.ID, answer.grantedTTL, len(answer.keys), set(answer.keys)) == (7, 60, len(keys), keys)
    assert turns >= 5
