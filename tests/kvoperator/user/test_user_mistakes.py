"""KVUsers that ask for the cluster's Secrets, and KVUsers whose authority is lost or replaced."""

from kvoperator.base.certificates import is_trusted_by
from kvoperator.clients.kube import SECRETS
from kvtest.operator.accounts import add_user, read_secret, user_condition
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.tls import content, own_secrets, run_cert_manager
from kvtest.operator.world import NAMESPACE, World

MANAGED = {"tls": {"managed": True}, "auth": {"managed": True}}


async def test_a_user_cannot_get_the_key_of_the_members_or_choose_the_password_of_root() -> None:
    world = World(1, replicas=1, spec={})
    world.change_spec({"tls": own_secrets(world, "own")})
    await world.settle()
    add_user(world, "spy", certificateSecretRef={"name": "own-peer"})
    add_user(world, "early", secret={"name": "demo-root", "keys": {"username": "name"}})
    await turns(world, 2)
    assert not read_secret(world, "spy")
    assert not read_secret(world, "demo-root")
    assert [user_condition(world, one)["reason"] for one in ("spy", "early")] == [
        "SpecInvalid",
        "SecretTaken",
    ]


async def test_a_user_keeps_its_certificate_until_members_trust_the_successor_of_a_lost_authority() -> None:
    world = await settled(1, **MANAGED)
    add_user(world)
    await turns(world, 1)
    world.kube.remove(SECRETS, world.kube.find(SECRETS, NAMESPACE, "demo-client-ca"))
    mounted = [content(world, "demo-server-tls")["ca.crt"]]
    for _ in range(30):
        await turns(world, 1, seconds=30)
        mounted = [*mounted[-3:], content(world, "demo-server-tls")["ca.crt"]]
        assert all(is_trusted_by(content(world, "shop")["tls.crt"], one) for one in mounted)
    assert is_trusted_by(content(world, "shop")["tls.crt"], content(world, "demo-client-ca")["tls.crt"])


async def test_with_cert_manager_the_password_is_enough_and_the_old_certificate_goes() -> None:
    world = await settled(1, **MANAGED)
    add_user(world)
    await turns(world, 1)
    world.change_spec({"tls": {"managed": True, "issuerRef": {"name": "company"}, "overlapSeconds": 5}})
    for _ in range(100):
        run_cert_manager(world)
        await turns(world, 1, seconds=8)
        if world.is_settled():
            break
    await turns(world, 2)
    secret = read_secret(world, "shop")
    assert secret["ca.crt"] == read_secret(world, "company")["ca.crt"]
    assert not secret.keys() & {"tls.crt", "tls.key", "ETCDCTL_CERT"}
    assert user_condition(world)["reason"] == "AllGood"
