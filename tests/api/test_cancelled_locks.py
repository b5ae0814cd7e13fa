"""A client gives up on a lock while its write is under way, and asks again with the same lease."""

import asyncio
from types import SimpleNamespace

import pytest
from kvnode.api.services.lease import LeaseService
from kvnode.api.services.queueing import Queueing
from kvtest.members.served_member import ServedMember, until


def new_call() -> SimpleNamespace:
    return SimpleNamespace(peer="10.0.0.1:1", metadata={}, common_name=None, is_cancelled=False)


@pytest.mark.parametrize("delay_s", [0.0, 0.01], ids=["proposed", "delayed"])
async def test_a_cancelled_attempt_does_not_release_the_next(served: ServedMember, delay_s: float) -> None:
    gate, call = served.services.gate, new_call()
    queueing = Queueing(gate, LeaseService(gate, served.services._streams))
    lease_id = await queueing.lease(0, call)

    def cancel_first(*_: object) -> float:
        call.is_cancelled = True
        first.cancel()
        return delay_s

    gate.applier.quotas.has_rates = True
    gate.admission.pace = cancel_first
    first = asyncio.create_task(queueing.enqueue(b"lock/", lease_id, b"", call))
    await asyncio.wait([first])
    assert first.cancelled()
    place = await queueing.enqueue(b"lock/", lease_id, b"", new_call())
    await until(lambda: not queueing._remaining)
    assert served.member.applier.store.index.latest(place.key)
    # A delayed attempt writes nothing, because the next one might go through another member.
    assert place.create_revision == (2 if delay_s else 4)
