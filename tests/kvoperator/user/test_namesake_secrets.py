"""A KVCluster takes no password, CA or certificate from Secrets that its deleted namesake has left."""

import copy

import pytest
from kvoperator.clients.kube import SECRETS
from kvtest.operator.accounts import read_secret
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAMESPACE, World

SPEC = {
    "tls": {"managed": True},
    "auth": {"managed": True},
    "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}},
}


@pytest.mark.parametrize("left", ["with all owners", "with only its volumes as owners", "restored"])
async def test_a_new_cluster_waits_for_such_secrets_and_adopts_restored_ones(left, monkeypatch) -> None:
    former = await settled(1, **SPEC)
    await turns(former, 3)
    world = World(1, replicas=1, spec=SPEC)
    for secret in copy.deepcopy(list(former.kube.all(SECRETS, NAMESPACE))):
        owners = [{**one, "uid": f"former-{one['uid']}"} for one in secret["metadata"].pop("ownerReferences")]
        if left == "with only its volumes as owners":
            owners = [one for one in owners if one["kind"] != "KVCluster"] or owners
        secret["metadata"] |= {} if left == "restored" else {"ownerReferences": owners}
        world.kube.put(SECRETS, secret)
    if left != "restored":
        before = copy.deepcopy(list(world.kube.all(SECRETS, NAMESPACE)))
        with monkeypatch.context() as late:
            late.setattr(world, "run_garbage_collector", lambda: None)
            await turns(world, 10)
        assert list(world.kube.all(SECRETS, NAMESPACE)) == before
        for kind in "CertificatesIssued", "AuthenticationReady":
            assert "belongs to a deleted KVCluster of this name" in world.condition(kind)["message"]
    await world.settle()
    assert world.accounts.accepts("root", read_secret(world, "demo-root")["password"])
    for name, key in ("demo-root", "password"), ("demo-server-tls", "ca.crt"), ("demo-peer-tls", "ca.crt"):
        assert (read_secret(former, name)[key] in read_secret(world, name)[key]) == (left == "restored")
