"""The clients' CA lives as long as the data."""

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, SECRETS
from kvoperator.model.names import ANNOTATION_ADOPT_VOLUMES, ANNOTATION_REPLACE_MEMBER
from kvtest.operator.accounts import read_secret
from kvtest.operator.drills import apply_again
from kvtest.operator.mistakes import settled, the_cluster, turns
from kvtest.operator.world import NAMESPACE


def ask(world, name, value):
    world.kube.update(
        CLUSTERS,
        the_cluster(world),
        lambda one: one["metadata"].setdefault("annotations", {}).update({name: value}),
    )


def collect_garbage(world):
    """Kubernetes deletes an object once all its owners are gone."""
    living = {
        obj["metadata"]["uid"] for kind in (CLUSTERS, CLAIMS) for obj in world.kube.all(kind, NAMESPACE)
    }
    for secret in list(world.kube.all(SECRETS, NAMESPACE)):
        owners = {owner["uid"] for owner in secret["metadata"].get("ownerReferences") or ()}
        if owners and not owners & living:
            world.kube.remove(SECRETS, secret)


@pytest.mark.parametrize("keeps_volumes", [True, False])
async def test_the_clients_ca_stays_only_with_the_volumes(keeps_volumes):
    world = await settled(tls={"managed": True})
    for ordinal in range(3):  # none of the first volumes is left
        ask(world, ANNOTATION_REPLACE_MEMBER, f"demo-{ordinal}")
        await turns(world, 3)
        await world.settle()
    trusted, cluster_id = read_secret(world, "demo-server-tls")["ca.crt"], world.status()["clusterID"]
    apply_again(world)
    if not keeps_volumes:
        for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
            world.kube.remove(CLAIMS, claim)
        collect_garbage(world)
        assert not list(world.kube.all(SECRETS, NAMESPACE))
        return
    collect_garbage(world)
    assert [secret["metadata"]["name"] for secret in world.kube.all(SECRETS, NAMESPACE)] == ["demo-client-ca"]
    ask(world, ANNOTATION_ADOPT_VOLUMES, cluster_id)
    await world.settle()
    assert read_secret(world, "demo-server-tls")["ca.crt"] == trusted
