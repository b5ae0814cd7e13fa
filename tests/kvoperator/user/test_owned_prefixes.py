"""A grant by label gives no team the keys of the cluster's owner."""

import pytest
from kvoperator.clients.kube import NAMESPACES, USERS
from kvtest.operator.accounts import add_user
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAME, NAMESPACE

BY_LABEL = {"namespaceSelector": {"matchLabels": {"kv": "demo"}}}


def permission(prefix, access):
    return {"permissions": [{"prefix": prefix, "access": access}]}


@pytest.mark.parametrize(
    ("owner", "grant", "is_granted"),
    [
        (permission("/orders/", "ReadWrite"), BY_LABEL, False),
        (permission("/orders/2027/", "Write"), BY_LABEL, False),
        ({"prefix": "/orders/", **permission("/orders/", "Read")}, BY_LABEL, False),
        (permission("/orders/", "ReadWrite"), {"namespace": "orders"}, True),
        (permission("/orders/", "Read"), BY_LABEL, True),
        (permission("/", "ReadWrite"), BY_LABEL, True),
        (permission("/orders-old/", "ReadWrite"), BY_LABEL, True),
    ],
)
async def test_a_namespace_named_like_the_owners_prefix(owner, grant, is_granted):
    world = await settled(1, auth={"managed": True})
    add_user(world, "owner", **owner)
    world.change_spec({"grants": [grant]})
    labelled = {"name": "orders", "namespace": "", "labels": {"kv": "demo"}}
    world.kube.put(NAMESPACES, {"kind": "Namespace", "metadata": labelled})
    head = {"apiVersion": USERS.api_version, "kind": USERS.kind}
    spec = {"clusterRef": {"name": NAME, "namespace": NAMESPACE}}
    world.kube.put(USERS, head | {"metadata": {"name": "web", "namespace": "orders"}, "spec": spec})
    for _ in range(4):
        await turns(world, 1)
        await world.users.run_pass("orders", "web")
    assert "owner" in world.accounts.roles
    assert ("orders/web" in world.accounts.roles) is is_granted
    (ready,) = world.kube.find(USERS, "orders", "web")["status"]["conditions"]
    assert ready["reason"] == ("AllGood" if is_granted else "NotGranted")
