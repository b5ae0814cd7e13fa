"""The plan of the memory, and the accounts for clients."""

import pytest
from kvnode.server.memory import client_budget as memory
from kvnode.server.memory import limit as memory_limit
from kvnode.server.memory.client_budget import MemoryBudget, MemoryBudgetError
from kvnode.server.memory.effective_plan import EffectivePlan, Measurements, effective_plan
from kvnode.server.memory.ledger import Ledger
from kvnode.server.memory.limit import used_bytes
from kvnode.server.memory.plan import limit_for_data, plan_for

GIB = 2**30


def test_an_account_refuses_more_than_its_part_and_names_the_limit() -> None:
    budget = MemoryBudget(64 * GIB)
    budget.requests.take(8 * GIB)
    with pytest.raises(MemoryBudgetError, match=r"at most 8192 MiB for requests.*limit of 65536 MiB"):
        budget.requests.take(9 * GIB)
    assert (budget.held_bytes, budget.requests.refusals) == (8 * GIB, 1)
    budget.requests.add(5)
    assert budget.requests.excess_bytes == 5
    budget.requests.add(-6)
    assert budget.requests.try_take(1)


def test_accounts_share_the_budget_but_keep_their_reserves() -> None:
    budget = MemoryBudget(64 * GIB)
    budget.answers.take(28 * GIB)
    assert not budget.watches.try_take(5 * GIB)
    budget.watches.take(4 * GIB)
    assert budget.streams.try_take(GIB)
    assert not budget.streams.try_take(1)


def test_a_process_that_is_nearly_full_has_only_the_reserves() -> None:
    budget = MemoryBudget(used_bytes() // 2)
    assert not budget.answers.try_take(budget.answers.limit_bytes)
    assert budget.answers.try_take(budget.answers.reserve_bytes)


@pytest.mark.parametrize("limit_bytes", [GIB // 32, 10**8, GIB // 8, GIB // 2, GIB + 1, 64 * GIB])
def test_the_plan_adds_up_however_much_clients_borrow(monkeypatch, limit_bytes: int) -> None:
    monkeypatch.setattr(memory, "memory_limit_bytes", lambda: limit_bytes)
    budget = MemoryBudget()
    plan = budget.plan
    assert sum(plan) == limit_bytes
    assert min(plan) > 0
    assert sum(account.reserve_bytes for account in budget.accounts) <= plan.clients
    for data_bytes in (0, plan.warning, plan.data, plan.capacity):
        budget.state.needed_bytes = data_bytes
        budget.lend()
        free_bytes = limit_bytes - plan.kernel - plan.overhead - budget.cache_bytes - data_bytes
        assert plan.clients <= budget.total_bytes == min(free_bytes, budget.ceilings.total)
        advised_bytes = limit_for_data(data_bytes, limit_bytes)
        assert advised_bytes > limit_bytes
        assert plan_for(advised_bytes).warning >= data_bytes


@pytest.mark.parametrize(("limit_mib", "accepted_mib"), [(128, 37), (512, 351), (2048, 1648), (4096, 3491)])
def test_all_data_fits_that_version_0_4_accepted(limit_mib: int, accepted_mib: int) -> None:
    assert plan_for(limit_mib << 20).capacity > accepted_mib << 20


@pytest.mark.parametrize(
    ("limit_mib", "held_mib"), [(128, 44), (256, 167), (512, 415), (1024, 911), (2048, 1908)]
)
def test_the_plan_has_room_for_the_keys_with_which_version_0_3_died(limit_mib: int, held_mib: int) -> None:
    plan = plan_for(limit_mib << 20, held_mib << 20)
    assert (plan.limit, plan.data >= held_mib << 20) == (limit_mib << 20, True)
    assert plan.clients >= plan_for(128 << 20).clients


@pytest.mark.parametrize(("limit_mib", "held_mib"), [(128, 44), (256, 156), (512, 357), (1024, 770)])
def test_nothing_is_refused_with_the_data_that_version_0_3_could_keep(limit_mib: int, held_mib: int) -> None:
    """Measured with long keys: at its death, and at 96, 90 and 87 % of the limit."""
    assert plan_for(limit_mib << 20).data >= held_mib << 20


def test_light_clients_overdraw_a_full_account_by_less_than_one_reserve() -> None:
    account = MemoryBudget(2**28).requests
    account.add_for((b"heavy",), account.limit_bytes)
    with pytest.raises(MemoryBudgetError):
        account.take_for((b"heavy",), 1)
    for number in range(25):
        account.take_for((number,), account.reserve_bytes // 32)
    with pytest.raises(MemoryBudgetError):
        account.take_for((b"one more",), account.reserve_bytes // 32)


@pytest.mark.parametrize(
    ("asker", "size_bytes", "expected"),
    [
        pytest.param((), 0, ("heavy", 1), id="nobody asks"),
        pytest.param(("new", 1), 49, ("heavy", 1), id="a light client"),
        pytest.param(("new", 1), 50, ("new", 1), id="half as heavy"),
        pytest.param(("other", 2), 10, ("other", 1), id="half as heavy, but a light connection"),
        pytest.param(("heavy", 2), 0, ("heavy", 1), id="a light connection of the heaviest"),
        pytest.param(("heavy", 2), 20, ("heavy", 2), id="a heavy one"),
    ],
)
def test_the_heaviest_gives_way_and_whoever_asks_counts_twice(asker, size_bytes: int, expected) -> None:
    ledger = Ledger()
    for owner, held_bytes in ((("other", 1), 45), (("heavy", 1), 80), (("heavy", 2), 20)):
        ledger.add(owner, held_bytes)
    assert ledger.heaviest(asker, size_bytes) == expected


def test_a_process_that_keeps_its_size_after_a_deletion_may_use_that_memory_again() -> None:
    plan = plan_for(GIB)
    effective, needed_bytes, used_bytes = EffectivePlan(plan), plan.warning, plan.soft_limit + 1000
    for data, process, expected in (
        (needed_bytes, plan.soft_limit // 2, plan.data),
        (needed_bytes, used_bytes, needed_bytes),
        (needed_bytes * 3 // 4, used_bytes + 1000, needed_bytes),
        (needed_bytes, plan.soft_limit // 2, plan.data),
    ):
        effective = effective_plan(effective, Measurements(GIB, data, data, process))
        assert (effective.plan.data, effective.plan.limit) == (expected, GIB)


def test_freed_memory_is_returned_near_the_limit_whenever_the_process_has_grown(monkeypatch) -> None:
    process, trimmed_at = memory_limit.ProcessSize(), []
    monkeypatch.setattr(memory_limit, "_TRIM_S", float("inf"))
    monkeypatch.setattr(memory_limit, "used_bytes", lambda: mib * 2**20)
    monkeypatch.setattr(memory_limit, "return_freed_memory", lambda: trimmed_at.append(mib))
    for mib in range(70, 100):  # noqa: B007
        process.measure(85 * 2**20)
    assert trimmed_at == [86, 91, 96]
