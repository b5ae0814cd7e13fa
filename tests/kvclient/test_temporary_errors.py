"""An error that asks to try again is temporary."""

import pytest
from kvclient import KvClientError, LockHeldError, QuotaExceededError, aio
from kvclient.errors import error_from_status, is_temporary
from kvnode.server import errors
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.memory.limit import MemoryBudgetError, MemoryBusyError
from kvnode.status import ReasonCode, StatusCode
from kvtest.processes import ClusterProcesses


async def test_a_busy_lock_is_temporary_but_the_client_does_not_repeat_it(client, space):
    async with client.lock(space), aio.Session(client) as session:
        for attempt in client.lock(space, timeout_s=0).__aenter__, aio.Mutex(session, space).try_lock:
            with pytest.raises(LockHeldError) as caught:
                await attempt()
            assert (caught.value.is_temporary, is_temporary(caught.value)) == (True, False)


async def test_a_rate_is_temporary_and_a_full_quota_is_not(tmp_path):
    with ClusterProcesses(tmp_path) as cluster:
        async with aio.Client(cluster.endpoints) as client:
            await client.quotas.set("rate/", max_bytes_per_second=1000)
            await client.quotas.set("size/", max_bytes=1000)
            for key, expected in ("rate/k", True), ("size/k", False):
                with pytest.raises(QuotaExceededError) as caught:  # noqa: PT012 - the first writes may pass
                    for _ in range(10):
                        await client.put(key, "x" * 500_000)
                assert caught.value.is_temporary is expected


def received(error) -> KvClientError:
    return error_from_status(error.code, error.message, endpoint=None)


async def test_the_refusals_of_members():
    account = MemoryBudget(1 << 30).requests
    for error in MemoryBudgetError(MemoryBusyError.text), account.refusal(), errors.LearnerNotReadyError():
        assert received(error).is_temporary, error
    for error in account.refusal("ask for less"), errors.DiskFullError(), errors.NotLeaderError():
        assert not received(error).is_temporary, error
    delay = ReasonCode.LEVEL_DELAY.tag(delay_s=900, left_s=12)
    assert error_from_status(StatusCode.FAILED_PRECONDITION, delay, endpoint=None).is_temporary
