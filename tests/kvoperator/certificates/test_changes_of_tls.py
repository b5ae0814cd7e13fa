"""TLS is turned on, off and moved in a running cluster. `TlsWorld` checks that members keep talking."""

import pytest
from kvoperator.clients.kube import PODS, STATEFUL_SETS
from kvoperator.cluster.lanes.issuer.lane import CERTIFICATES
from kvtest.operator.mistakes import identities, pod_uids, turns
from kvtest.operator.tls import TlsWorld, change_tls, flags_of, own_secrets, served
from kvtest.operator.world import NAME, NAMESPACE, World

MANAGED = {"managed": True, "overlapSeconds": 5}


def serving(world: World, port: str) -> set[str]:
    return set().union(*(served(pod, port) for pod in world.kube.all(PODS, NAMESPACE)))


async def finish(world: World) -> None:
    """Like `settle`, but time passes faster."""
    for _ in range(300):
        await turns(world, 1, seconds=8)
        if world.is_settled():
            return
    pytest.fail(world.describe())


async def started(replicas: int = 3, **spec: object) -> TlsWorld:
    world = TlsWorld(1, replicas=replicas, spec=spec)
    await world.settle()
    return world


async def test_peers_of_a_new_cluster_use_tls() -> None:
    world = await started()
    assert (serving(world, "client"), serving(world, "peer")) == ({"http"}, {"https"})
    assert world.condition("PeersProtected")["reason"] == "Certificates"


@pytest.mark.parametrize("replicas", [pytest.param(1, marks=pytest.mark.nightly), 3])
async def test_a_cluster_gets_tls_moves_it_and_loses_it(replicas: int) -> None:
    world = await started(replicas)
    members = identities(world)
    for tls, scheme in ((MANAGED, "https"), (own_secrets(world, "a"), "https"), (None, "http")):
        world.change_spec({"tls": tls})
        await finish(world)
        assert (serving(world, "client"), serving(world, "peer")) == ({scheme}, {"https"})
    assert identities(world) == members


def issued_by(name: str) -> dict[str, object]:
    return {"issuerRef": {"name": name}, "overlapSeconds": 5}


def issued_secrets(world: World) -> set[str]:
    return {one["spec"]["secretName"] for one in world.kube.all(CERTIFICATES, NAMESPACE)}


@pytest.mark.costly
async def test_a_cluster_moves_to_an_issuer_to_another_and_back() -> None:
    world = await started(tls=MANAGED)
    members, check = identities(world), world.check

    def check_issuers() -> None:
        check()
        for pod in world.kube.all(PODS, NAMESPACE):
            used = {one["secret"]["secretName"] for one in pod["spec"]["volumes"] if "secret" in one}
            issued = {name for name in used if "-tls-" in name}
            assert issued <= issued_secrets(world), "nothing renews a certificate that is in use"
            if issued or "kvcluster.dev/peer-authorities" in pod["metadata"]["annotations"]:
                assert "--peer-cert-allowed-hostname" in flags_of(pod), "clients can act as peers"

    world.check = check_issuers
    for tls, issuers in ((issued_by("a"), ["a"] * 3), (issued_by("b"), ["b"] * 3), (MANAGED, [])):
        pods = pod_uids(world)
        world.change_spec({"tls": tls})
        await finish(world)
        await turns(world, 4)
        assert pod_uids(world) != pods
        assert [
            one["spec"]["issuerRef"]["name"] for one in world.kube.all(CERTIFICATES, NAMESPACE)
        ] == issuers
    assert (identities(world), world.condition("IssuerReady")) == (members, {})


async def test_peers_accept_each_others_names_between_an_issuer_and_own_secrets() -> None:
    world = await started(tls=MANAGED)
    for tls in (own_secrets(world, "own"), issued_by("a"), own_secrets(world, "own")):
        world.change_spec({"tls": tls})
        await finish(world)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
async def test_users_may_choose_another_issuer_at_any_step(seed: int) -> None:
    world = TlsWorld(seed)
    await world.settle()
    world.fault_rate = 0.01
    for _ in range(6):
        choices = [None, MANAGED, issued_by("a"), issued_by("b"), own_secrets(world, "own")]
        world.change_spec({"tls": world.random.choice(choices)})
        await turns(world, world.random.randrange(25), seconds=8)
    world.fault_rate = 0
    await finish(world)


async def test_clients_are_served_both_ways_for_the_overlap_and_as_long_as_the_user_wants() -> None:
    world = await started(1)
    world.change_spec({"tls": {"managed": True, "overlapSeconds": 600}})
    await turns(world, 25, seconds=20)
    assert serving(world, "client") == {"http", "https"}
    assert "the old and the new settings" in world.condition("Ready")["message"]
    pods = pod_uids(world)
    world.change_spec({"tls": {"managed": True, "allowPlaintext": True}})
    await turns(world, 5, seconds=1000)
    assert (pod_uids(world), world.is_settled()) == (pods, True)


async def test_no_member_restarts_for_a_secret_that_is_missing() -> None:
    world = await started(1)
    pods = pod_uids(world)
    world.change_spec({"tls": {"client": {"secretName": "typo"}, "peer": {"secretName": "typo"}}})
    await turns(world, 5)
    assert pod_uids(world) == pods
    assert "waiting for Secret typo" in world.condition("Ready")["message"]


async def test_a_template_from_before_tls_opens_no_port() -> None:
    world = await started(1)
    template = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["template"]
    world.change_spec({"tls": MANAGED})
    await finish(world)
    pods, workload = pod_uids(world), world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    world.kube.update(STATEFUL_SETS, workload, lambda one: one["spec"].update(template=template))
    await turns(world, 5)
    assert (pod_uids(world), world.is_settled()) == (pods, True)


@pytest.mark.parametrize("seed", [0, *(pytest.param(one, marks=pytest.mark.nightly) for one in range(1, 40))])
async def test_users_may_change_their_mind_at_any_step(seed: int) -> None:
    world = TlsWorld(seed)
    await world.settle()
    world.fault_rate = 0.01
    for _ in range(6):
        change_tls(world)
        if world.random.random() < 0.3:
            world.set_replicas(world.random.choice([3, 5]))
        await turns(world, world.random.randrange(25), seconds=8)
    world.fault_rate = 0
    await finish(world)
