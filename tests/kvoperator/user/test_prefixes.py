"""No edit moves a program's keys or receipts as a side effect."""

import pytest
from kvoperator.clients.kube import SECRETS, USERS
from kvoperator.manifests.credentials import content_of
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAME, NAMESPACE

ALL, LOCKS, ORDERS = "/shop/", "/shop/locks/", "/shop/orders/"


class Team:
    def __init__(self, world):
        self.world, self.kube = world, world.kube

    @property
    def user(self):
        return self.kube.find(USERS, "shop", "web")

    @property
    def ready(self):
        return self.user["status"]["conditions"][0]

    async def apply(self, *prefixes, **spec):
        """Return the Secret's prefixes for keys and for receipts."""
        spec["clusterRef"] = {"name": NAME, "namespace": NAMESPACE}
        spec["permissions"] = [{"prefix": prefix, "access": "ReadWrite"} for prefix in prefixes]
        if self.user:
            self.kube.update(USERS, self.user, lambda user: user.update(spec=spec))
        else:
            head = {"apiVersion": USERS.api_version, "kind": USERS.kind}
            self.kube.put(USERS, head | {"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})
        await turns(self.world, 1)
        await self.world.users.run_pass("shop", "web")
        content = content_of(self.kube.find(SECRETS, "shop", "web"))
        return tuple(content.get(f"KVCLUSTER_{name}", b"").decode() for name in ("PREFIX", "RECEIPTS_UNDER"))


@pytest.fixture
async def team():
    return Team(await settled(1, auth={"managed": True}, grants=[{"namespace": "shop"}]))


@pytest.mark.parametrize("loss", [None, "secret", "status"])
@pytest.mark.parametrize(
    ("before", "after", "named"),
    [
        ([ORDERS, LOCKS], [LOCKS, ORDERS], (ORDERS, LOCKS)),
        ([ORDERS], [LOCKS, ORDERS], (ORDERS, ORDERS)),
        ([ORDERS], [ALL], (ORDERS, ORDERS)),
        ([ALL], [LOCKS, ORDERS], (ALL, LOCKS)),  # receipts need a place that the user may write
    ],
)
async def test_an_edit_keeps_the_prefix_and_the_status_names_the_field(team, before, after, named, loss):
    await team.apply(*before)
    if loss == "secret":
        team.kube.remove(SECRETS, team.kube.find(SECRETS, "shop", "web"))
    elif loss == "status":
        patch = {"status": {"prefix": None, "receiptsUnder": None}}
        await team.kube.patch(USERS, "shop", "web", patch, subresource="status")
    team.world.restart_operator()
    assert await team.apply(*after) == named
    assert team.ready["status"] == "True"
    assert f'Set spec.prefix to "{named[0]}"' in team.ready["message"]
    assert await team.apply(*after, prefix=named[0]) == named
    assert "spec.prefix" not in team.ready["message"]


async def test_the_prefix_moves_if_the_spec_says_so_or_no_key_is_left_under_it(team):
    await team.apply(ORDERS)
    assert await team.apply(LOCKS) == (LOCKS, LOCKS)
    assert await team.apply(LOCKS, ORDERS, prefix=ORDERS) == (ORDERS, LOCKS)
    assert "spec.prefix" not in team.ready["message"]
    assert await team.apply(LOCKS, prefix=ORDERS) == (ORDERS, LOCKS)
    assert team.ready["reason"] == "NotAllowed"


async def test_the_prefix_outlasts_a_time_without_permissions(team):
    await team.apply(ORDERS)
    await team.apply()
    assert await team.apply(LOCKS, ORDERS) == (ORDERS, ORDERS)


async def test_after_a_mistake_is_undone_the_status_also_names_the_former_prefix(team):
    await team.apply(ORDERS, LOCKS)
    await team.apply(LOCKS)
    assert await team.apply(ORDERS, LOCKS) == (LOCKS, LOCKS)
    assert f'"{ORDERS}"' in team.ready["message"]


@pytest.mark.parametrize(
    ("prefix", "permitted", "intended"),
    [
        ("/shop", [ALL], ALL),
        ("/", [ALL], ALL),
        (ALL, [ORDERS], ORDERS),
        ("/shop", [LOCKS, ORDERS], ALL),
        ("/shop/orders", [ORDERS, "/shop/orders-old/"], ORDERS),
        ("/shop/app", ["/shop/app:"], "/shop/app:"),
    ],
)
async def test_the_status_names_a_prefix_that_leads_outside_the_permissions(
    team, prefix, permitted, intended
):
    assert (await team.apply(*permitted, prefix=prefix))[0] == prefix
    assert (team.ready["status"], team.ready["reason"]) == ("True", "AllGood")
    assert "spec.prefix" in team.ready["message"]
    assert f'are for "{intended}"' in team.ready["message"]
    await team.apply(*permitted, prefix=intended)
    assert "spec.prefix" not in team.ready["message"]


@pytest.mark.parametrize(
    ("prefix", "permitted"), [("", [ALL]), ("/shop/app-", [ALL]), (ALL, [ORDERS, "/shop/offers/"])]
)
async def test_a_deliberate_prefix_gets_no_advice(team, prefix, permitted):
    await team.apply(*permitted, prefix=prefix)
    assert "spec.prefix" not in team.ready["message"]
