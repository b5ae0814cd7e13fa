"""Months of ordinary life. `make hunt NAME=administrator` runs whole years."""

import pytest
from kvoperator.clients.kube import USERS
from kvoperator.errors import MemberError
from kvtest.operator import years
from kvtest.operator.growth import outgrown, sizes
from kvtest.operator.world import NAMESPACE, InvariantError

pytestmark = pytest.mark.slow


async def test_half_a_year_raises_no_alarm_and_nothing_grows():
    calendar = years.Calendar(0, years.FEATURES)
    await calendar.found()
    chores = years.host_guests, years.take_snapshots, years.change_passwords
    first = await calendar.spend_season(chores)
    assert outgrown(first, await calendar.spend_season(chores)) == {}


async def test_the_calendar_notices_a_leak_and_an_alarm():
    calendar = years.Calendar(0, {})
    await calendar.found()
    world, before = calendar.world, sizes(calendar.world)
    world.reconciler.tools.zones._known |= {f"node-{number}": ("a", 0.0) for number in range(20)}
    assert list(outgrown(before, sizes(world))) == ["entries in Zones"]
    world.switch_off("node-1")
    with pytest.raises(InvariantError, match="a person is needed"):
        await calendar.wait(years.DAY_S)


@pytest.mark.nightly
async def test_a_year_with_all_chores():
    await years.spend_seasons(0)


async def test_a_deleted_user_that_keeps_its_access_is_still_reported(monkeypatch):
    calendar = years.Calendar(0, {"auth": {"managed": True}})
    await calendar.found()
    world = calendar.world
    world.kube.remove(USERS, world.kube.find(USERS, NAMESPACE, "shop"))

    def time_out(change):
        raise MemberError("timeout")

    monkeypatch.setattr(world.accounts, "change", time_out)
    await calendar.turn()
    assert world.condition("UsersMatch") == {}
    await calendar.turn()
    assert world.condition("UsersMatch")["reason"] == "UsersWithoutKVUser"
