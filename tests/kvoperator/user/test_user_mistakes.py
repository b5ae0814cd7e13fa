"""KVUsers that ask for the cluster's Secrets, and KVUsers whose authority is lost or replaced."""

import re

import pytest
from kvoperator.base.certificates import is_trusted_by
from kvoperator.clients.kube import PODS, SECRETS
from kvtest.operator import advice
from kvtest.operator.accounts import add_user, read_secret, user_condition
from kvtest.operator.mistakes import settled, the_cluster, turns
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


@pytest.mark.parametrize("cause", ["request", "loss"])
async def test_a_replacement_of_the_cas_is_progressing_until_members_have_dropped_the_old(cause) -> None:
    world = await settled(1, **MANAGED)
    old = content(world, "demo-server-tls")["ca.crt"].strip()
    if cause == "request":
        world.change_spec({"tls": {"managed": True, "authorityGeneration": 1}})
    else:
        world.kube.remove(SECRETS, world.kube.find(SECRETS, NAMESPACE, "demo-client-ca"))
    trusted_s, steps = world.now_s, set()
    generation = the_cluster(world)["metadata"]["generation"]
    while world.condition("Progressing")["observedGeneration"] < generation:  # as `kubectl wait` does
        await world.operator_pass()
    if cause == "loss":  # no watch reports it
        world.restart_operator()
        await turns(world, 2)
    for _ in range(100):
        if (progressing := world.condition("Progressing"))["status"] == "False":
            break
        assert world.condition("Ready")["reason"] != "AllGood"
        steps.update(re.findall(r"step (\d) of 3.*until", progressing["message"]))
        if old in content(world, "demo-server-tls")["ca.crt"]:
            trusted_s = world.now_s
        await turns(world, 1, seconds=15)
    assert old not in content(world, "demo-server-tls")["ca.crt"]
    assert world.now_s >= trusted_s + 120, "a kubelet takes that long"
    assert steps == ({"1", "2", "3"} if cause == "request" else {"2", "3"})
    assert world.condition("Ready")["reason"] == "AllGood"


async def test_the_status_leads_back_in_after_the_loss_of_roots_secrets(monkeypatch) -> None:
    world = await settled(3, auth={"managed": True})
    by_password = world.accounts.admits

    def admits(credentials) -> bool:
        """Without a password, the operator is root on members that check its certificate."""
        arguments = [pod["spec"]["containers"][0]["args"] for pod in world.kube.all(PODS, NAMESPACE)]
        has_certificate = all(any(one.startswith("--trusted-ca") for one in each) for each in arguments)
        return by_password(credentials) or (credentials is None and has_certificate)

    monkeypatch.setattr(world.accounts, "admits", admits)
    for name in ("demo-root", "demo-root-applied"):
        world.kube.remove(SECRETS, world.kube.find(SECRETS, NAMESPACE, name))
    commands = []
    for _ in range(60):
        await turns(world, 2, seconds=10)
        assert world.has_quorum()
        if world.condition("Ready")["reason"] == "AllGood":
            break
        for remedy in world.status().get("advice", {}).get("remedies", ())[:1]:
            assert remedy["outcome"] == "KeepsData"
            commands.append(remedy["command"].split()[1])
            advice.run(world, remedy)
    assert commands == ["patch", "delete", "delete", "delete"]
    assert world.accounts.accepts("root", read_secret(world, "demo-root")["password"])
    assert world.condition("Ready")["reason"] == "AllGood"
