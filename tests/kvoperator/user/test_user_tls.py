"""A KVUser's Secret follows the cluster's scheme and authority, and the age of its certificate."""

import copy

import pytest
from kvoperator.base.certificates import (
    CLIENT,
    SERVER,
    KeyPair,
    certificate_info,
    is_issued_by,
    issue,
    make_authority,
)
from kvoperator.clients.kube import PODS, SECRETS, USERS
from kvoperator.model.auth import DeleteUser
from kvoperator.model.names import ANNOTATION_SECRET_VERSION
from kvtest.operator.accounts import (
    add_user,
    allow_users,
    certificate_name,
    read_secret,
    set_secret,
    user_condition,
)
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import EPOCH_S, NAMESPACE, World


def check_certificate(world: World) -> dict[str, str]:
    secret, bundle = read_secret(world, "shop"), read_secret(world, "demo-server-tls")["ca.crt"]
    facts = certificate_info(KeyPair(secret["tls.crt"].encode(), secret["tls.key"].encode()))
    assert facts is not None
    assert world.accounts.roles[facts.common_name] == {"kvuser:shop"}
    assert world.now_s + 60 < facts.expires_s
    trusted = [f"-----BEGIN{one}".encode() for one in bundle.split("-----BEGIN")[1:]]
    assert any(is_issued_by(secret["tls.crt"].encode(), one) for one in trusted)
    assert any(
        is_issued_by(read_secret(world, "demo-server-tls")["tls.crt"].encode(), f"-----BEGIN{one}".encode())
        for one in secret["ca.crt"].split("-----BEGIN")[1:]
    )
    return secret


def credentials_change_time(world):
    return world.kube.find(USERS, NAMESPACE, "shop")["status"]["credentialsChangeTime"]


async def test_the_certificate_is_renewed_and_follows_a_new_authority() -> None:
    tls = {"managed": True, "certificateLifetimeSeconds": 600}
    world = await settled(1, tls=tls, auth={"managed": True})
    add_user(world)
    await turns(world, 1)
    first, revision = check_certificate(world), world.accounts.revision
    assert (first["endpoints"], first["ETCDCTL_KEY"]) == (
        "https://demo.apps.svc:2379",
        "/etc/kvcluster/client/tls.key",
    )
    changed = credentials_change_time(world)
    await turns(world, 3)
    assert (read_secret(world, "shop"), credentials_change_time(world)) == (first, changed)
    for step in range(45):
        if step == 15:
            world.change_spec({"tls": {**tls, "authorityGeneration": 1}})
        await turns(world, 1, seconds=30)
        last = check_certificate(world)
    assert first["ca.crt"].strip() not in last["ca.crt"]
    assert credentials_change_time(world) > changed
    assert world.accounts.revision == revision


async def with_user(**spec) -> World:
    world = await settled(1, tls={"managed": True}, auth={"managed": True})
    add_user(world, **spec)
    await turns(world, 2)
    return world


def remove(world: World, *resources, keeps_dependents=False) -> None:
    for resource in resources:
        world.kube.remove(
            resource, world.kube.find(resource, NAMESPACE, "shop"), keeps_dependents=keeps_dependents
        )


@pytest.mark.parametrize("gap_turns", [0, 3])
@pytest.mark.parametrize(
    "spec", [{}, {"login": "Certificate"}, {"username": "x" * 64}], ids=["password", "certificate", "long"]
)
@pytest.mark.parametrize("has_certificate_again", [True, False])
async def test_a_deleted_users_certificate_stays_useless_when_the_name_returns(
    spec, gap_turns, has_certificate_again
) -> None:
    world = await with_user(**spec)
    leaked = certificate_name(world)
    assert world.accounts.roles[leaked]
    remove(world, USERS, SECRETS)
    await turns(world, gap_turns)
    world.restart_operator()
    add_user(
        world, **spec | ({} if has_certificate_again else {"login": "Password", "anonymousCertificate": True})
    )
    await turns(world, 3)
    assert user_condition(world)["reason"] == "AllGood"
    assert leaked not in world.accounts.roles
    assert bool(world.accounts.roles.get(certificate_name(world))) is has_certificate_again
    remove(world, USERS, SECRETS)
    await turns(world, 2)
    assert world.accounts.roles.keys() == {"root"}


async def test_a_certificate_goes_on_working_for_a_user_that_is_restored_with_its_secret() -> None:
    world = await with_user(login="Certificate")
    name, revision = certificate_name(world), world.accounts.revision
    remove(world, USERS, keeps_dependents=True)
    add_user(world, login="Certificate")
    await turns(world, 3, seconds=10)
    assert (user_condition(world)["reason"], certificate_name(world)) == ("AllGood", name)
    assert world.accounts.revision == revision


async def test_a_user_that_is_created_again_takes_nothing_from_its_predecessors_secret() -> None:
    world = await with_user()
    leaked, certificate = read_secret(world, "shop"), certificate_name(world)
    remove(world, USERS)
    add_user(world)
    for _ in range(4):  # without the world's turns, in which the garbage collector runs
        world.now_s += 10
        await world.operator_pass()
    ready = user_condition(world)
    assert (ready["status"], ready["reason"], read_secret(world, "shop")) == ("False", "Pending", leaked)
    assert "Secret shop, which belongs to a deleted KVUser" in ready["message"]
    assert world.accounts.roles.keys() == {"root"}
    remove(world, SECRETS)
    await turns(world, 3, seconds=10)
    assert user_condition(world)["reason"] == "AllGood"
    assert not world.accounts.accepts("shop", leaked["password"])
    assert certificate not in world.accounts.roles


async def test_restored_data_admits_the_present_certificate_and_no_older_one() -> None:
    world = await with_user()
    backed_up = copy.deepcopy(vars(world.accounts))
    leaked = certificate_name(world)
    remove(world, USERS, SECRETS)
    add_user(world)
    await turns(world, 3)
    secret = read_secret(world, "shop")
    vars(world.accounts).update(backed_up)
    await turns(world, 4, seconds=10)
    assert read_secret(world, "shop") == secret
    assert leaked not in world.accounts.roles
    check_certificate(world)


async def test_a_running_pod_gets_the_successors_certificate_at_once() -> None:
    world = await with_user(login="Certificate")
    volumes = [{"name": "login", "secret": {"secretName": "shop"}}]
    pod = {"metadata": {"name": "app", "namespace": NAMESPACE}, "spec": {"volumes": volumes}}
    world.kube.put(PODS, {"apiVersion": "v1", "kind": "Pod", **pod})
    remove(world, USERS, SECRETS)
    add_user(world, login="Certificate")
    await world.operator_pass()
    assert ANNOTATION_SECRET_VERSION in world.kube.find(PODS, NAMESPACE, "app")["metadata"]["annotations"]


@pytest.mark.parametrize("name", ["root", "mail+cert-0123456789ab", "shop+cert-\x1b[2J01234567"])
async def test_a_certificate_that_is_put_into_the_secret_chooses_no_user(name) -> None:
    world = await with_user()
    own, users = certificate_name(world), set(world.accounts.roles)
    pair = issue(
        make_authority("own", now_s=world.now_s, lifetime_s=10**7), name, now_s=world.now_s, lifetime_s=10**6
    )
    set_secret(world, "shop", {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()})
    await turns(world, 2)
    assert (certificate_name(world), set(world.accounts.roles)) == (own, users)


async def test_a_certificate_of_the_last_release_stays_until_its_renewal() -> None:
    world = await with_user()
    authority = read_secret(world, "demo-client-ca")
    authority = KeyPair(authority["tls.crt"].encode(), authority["tls.key"].encode())
    old = issue(authority, "shop", now_s=world.now_s, lifetime_s=30 * 86400)
    world.accounts.change(DeleteUser(certificate_name(world)))
    set_secret(world, "shop", {"tls.crt": old.certificate.decode(), "tls.key": old.key.decode()})
    await turns(world, 2, seconds=600)
    assert read_secret(world, "shop")["tls.crt"] == old.certificate.decode()
    assert world.accounts.roles.keys() == {"root", "shop"}
    await turns(world, 2, seconds=11 * 86400)
    assert certificate_name(world).startswith("shop+cert-")
    check_certificate(world)


async def test_the_endpoint_has_a_scheme_that_the_members_serve() -> None:
    world = await settled(1, auth={"managed": True})
    add_user(world)
    await turns(world, 1)
    for tls, scheme in (({"managed": True}, "https:"), ({"managed": False}, "http:")):
        world.change_spec({"tls": tls})
        await turns(world, 1)
        assert not read_secret(world, "shop")["endpoints"].startswith(scheme)
        await turns(world, 40, seconds=15)
        assert read_secret(world, "shop")["endpoints"].startswith(scheme)
        assert ("tls.crt" in read_secret(world, "shop")) == tls["managed"]
        assert user_condition(world)["reason"] == "AllGood"


async def test_with_own_secrets_the_certificate_is_copied() -> None:
    own = {"client": {"secretName": "members"}, "peer": {"secretName": "members"}}
    world, now_s = World(1, replicas=1, spec={"tls": own, "auth": {"managed": True}}), EPOCH_S
    authority = make_authority("own", now_s=now_s, lifetime_s=10**8)
    for name, hosts in (("members", ["demo.apps.svc", "*.demo-peers.apps.svc"]), ("mine", [])):
        pair = issue(authority, "shop", names=hosts, usages=(CLIENT, SERVER), now_s=now_s, lifetime_s=10**7)
        values = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": authority.certificate}
        set_secret(world, name, {key: value.decode() for key, value in values.items()})
    allow_users(world, "mine")
    add_user(world, login="Certificate", certificateSecretRef={"name": "mine"})
    add_user(world, "bare")
    add_user(world, "spy", certificateSecretRef={"name": "members"})
    await world.settle()
    await turns(world, 2)
    assert read_secret(world, "mine").items() <= read_secret(world, "shop").items()
    assert "password" not in read_secret(world, "shop")
    reasons = [user_condition(world, name)["reason"] for name in ("shop", "bare", "spy")]
    assert reasons == ["AllGood", "CertificateMissing", "SpecInvalid"]


async def test_the_certificate_stays_valid_during_hibernation() -> None:
    world = await settled(1, tls={"managed": True}, auth={"managed": True})
    add_user(world)
    await turns(world, 1)
    password = read_secret(world, "shop")["password"]
    world.change_spec({"hibernated": True})
    for _ in range(12):
        await turns(world, 1, seconds=10 * 86400)
        assert check_certificate(world)["password"] == password


@pytest.mark.parametrize("is_anonymous", [False, True])
async def test_the_old_password_gets_its_grace_whatever_the_certificate(is_anonymous: bool) -> None:
    world = await settled(1, tls={"managed": True}, auth={"managed": True})
    add_user(world, anonymousCertificate=is_anonymous)
    await turns(world, 1)
    first = read_secret(world, "shop")
    facts = certificate_info(KeyPair(first["tls.crt"].encode(), first["tls.key"].encode()))
    assert facts.common_name.partition("+")[0] == ("" if is_anonymous else "shop")
    set_secret(world, "shop", {"password": "new"})
    for _ in range(14):
        await turns(world, 1, seconds=10)
        secret = read_secret(world, "shop")
        assert secret["tls.crt"] == first["tls.crt"]
        assert world.accounts.accepts("shop", first["password"])
        assert world.accounts.accepts(secret["username"], "new")
    await turns(world, 3, seconds=10)
    assert world.accounts.accepts("shop", "new")


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, {"managed": True}), (None, {"managed": True, "allowPlaintext": True}), ({"managed": True}, None)],
    ids=str,
)
async def test_the_first_secret_of_a_user_goes_on_working_after_a_change_of_tls(before, after) -> None:
    world = await settled(1, tls=before)
    world.change_spec({"tls": after, "auth": {"managed": True}})
    add_user(world)
    await turns(world, 1)
    assert "changing its TLS" in user_condition(world)["message"]
    secrets = []
    for _ in range(50):
        await turns(world, 1, seconds=15)
        if secret := read_secret(world, "shop"):
            secrets.append(secret)
        assert secret or user_condition(world)["status"] == "False"
    assert world.is_settled(), world.describe()
    assert user_condition(world)["reason"] == "AllGood"
    assert secrets[0] == secrets[-1]
    assert secrets[0]["endpoints"].startswith("https:" if after else "http:")
