"""A Secret of managed TLS comes back from a backup that is older than the present authority."""

import pytest
from kvoperator.clients.kube import SECRETS
from kvtest.operator.mistakes import turns
from kvtest.operator.tls import content, trusts
from kvtest.operator.world import NAMESPACE, World


@pytest.mark.parametrize("name", ["demo-peer-ca", "demo-peer-tls"])
async def test_members_never_get_a_certificate_that_they_distrust_themselves(name: str) -> None:
    world = World(1, replicas=1, spec={"tls": {"managed": True}})
    await world.settle()
    other = World(2, replicas=1, spec={"tls": {"managed": True}})
    await other.settle()
    old = other.kube.find(SECRETS, NAMESPACE, name)["data"]
    world.kube.update(SECRETS, world.kube.find(SECRETS, NAMESPACE, name), lambda one: one.update(data=old))
    for _ in range(8):
        await turns(world, 1, seconds=60)
        files = content(world, "demo-peer-tls")
        assert trusts(files["ca.crt"], files["tls.crt"])
    assert trusts(content(world, "demo-peer-ca")["tls.crt"], files["tls.crt"])
