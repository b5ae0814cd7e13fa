"""KVUsers in other namespaces get what the cluster's grants say, and nothing else."""

from copy import deepcopy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvoperator.base.certificates import KeyPair, certificate_info
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import NAMESPACES, NETWORK_POLICIES, SECRETS, USERS, Manifest
from kvoperator.errors import KubeRefusedError
from kvoperator.manifests.credentials import content_of, secret_with
from kvoperator.model import auth
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.grants import Grant
from kvoperator.model.names import ALLOW_USERS, LABEL_USER
from kvoperator.model.permissions import narrowed
from kvoperator.model.users import identity_of, identity_of_role
from kvtest.operator.accounts import add_user, allow_users, pods_that_admit_users, set_secret
from kvtest.operator.mistakes import pod_uids, settled, turns
from kvtest.operator.world import NAMESPACE, World

SHOP = {"namespace": "shop", "quota": {"maxKeys": 10}}
LABELLED = {"namespaceSelector": {"matchLabels": {"kv": "yes"}}, "quota": {"maxKeys": 20}}
TEAMS = ("shop", "mail", "stranger")


@pytest.fixture
async def world() -> World:
    world = await settled(1, auth={"managed": True}, tls={"managed": True})
    for name in TEAMS:
        labels = {} if name == "stranger" else {"kv": "yes"}
        world.kube.put(NAMESPACES, {"metadata": {"name": name, "namespace": "", "labels": labels}})
    world.change_spec({"grants": [LABELLED, SHOP]})
    return world


def kvuser(namespace: str, name: str = "web", **spec: Any) -> Manifest:
    return {
        "apiVersion": USERS.api_version,
        "kind": USERS.kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"clusterRef": {"name": "demo", "namespace": NAMESPACE}, **spec},
    }


async def run(world: World) -> None:
    """24 seconds, with the passes of the tenants' KVUsers, which `turns` leaves out."""
    for _ in range(4):
        await turns(world, 1, seconds=6)
        for team in TEAMS:
            for user in list(world.kube.all(USERS, team)):
                await world.users.run_pass(team, user["metadata"]["name"])


async def join(world: World, namespace: str, name: str = "web", **spec: Any) -> Manifest:
    world.kube.put(USERS, kvuser(namespace, name, **spec))
    await run(world)
    return ready(world, namespace, name)


def ready(world: World, namespace: str, name: str = "web") -> Manifest:
    return world.kube.find(USERS, namespace, name)["status"]["conditions"][0]


def secret(world: World, namespace: str) -> dict[str, bytes]:
    return content_of(world.kube.find(SECRETS, namespace, "web"))


def put_secret(world: World, content: dict[str, bytes], **metadata: Any) -> None:
    world.kube.put(SECRETS, secret_with(content, metadata, None, CommonMetadata()))


def access(world: World, user: str) -> dict[str, str]:
    roles = (world.accounts.permissions[role] for role in world.accounts.roles.get(user, ()))
    return {keys[0].decode(): kind for role in roles for keys, kind in role.items()}


def limits(world: World) -> dict[str, int]:
    return {prefix: rule.max_keys for prefix, rule in world.accounts.quotas.items()}


def remove_label(world: World) -> None:
    live = world.kube.find(NAMESPACES, "", "mail")
    world.kube.update(NAMESPACES, live, lambda namespace: namespace["metadata"].pop("labels"))


def limit_operator(world: World, *namespaces: str) -> None:
    world.cache = world.reconciler.tools.cache = Cache(world.kube, namespaces, clock=world.clock)


async def test_the_same_name_gives_each_namespace_its_own_user(world: World) -> None:
    pods = pod_uids(world)
    add_user(world, "web", clusterRef={"name": "demo", "namespace": NAMESPACE})
    for team in ("shop", "mail"):
        assert (await join(world, team))["reason"] == "AllGood"
        login = secret(world, team)
        assert login["KVCLUSTER_RECEIPTS_UNDER"].decode() == f"/{team}/"
        assert login["KVCLUSTER_PREFIX"].decode() == f"/{team}/"
        assert world.accounts.accepts(f"{team}/web", login["password"].decode())
        name = certificate_info(KeyPair(login["tls.crt"], login["tls.key"])).common_name
        assert access(world, name) == {f"/{team}/": "readwrite"}
        assert access(world, f"{team}/web") == {f"/{team}/": "readwrite"}
        assert world.status()["tenants"][team]["users"] == [f"{team}/web"]
    assert "KVCLUSTER_RECEIPTS_UNDER" not in secret(world, NAMESPACE)
    assert access(world, "web") == {"/web/": "readwrite"}
    assert limits(world) == {"/shop/": 10, "/mail/": 20}
    assert (pod_uids(world), world.condition("Ready")["reason"]) == (pods, "AllGood")


@pytest.mark.parametrize("is_hibernated", [False, True])
async def test_renewals_reach_the_tenant(world: World, is_hibernated: bool) -> None:
    await join(world, "shop")
    before = secret(world, "shop")
    world.change_spec({"hibernated": is_hibernated})
    world.now_s = certificate_info(KeyPair(before["tls.crt"], before["tls.key"])).renewal_s
    await run(world)
    assert secret(world, "shop")["tls.crt"] != before["tls.crt"]


async def test_the_policy_lets_the_tenants_in(world: World) -> None:
    world.change_spec({"networkPolicy": {"allowedClients": []}})
    await run(world)
    (policy,) = world.kube.all(NETWORK_POLICIES, NAMESPACE)
    for labels in ({"kv": "yes"}, {"kubernetes.io/metadata.name": "shop"}):
        peer = {"namespaceSelector": {"matchLabels": labels}}
        assert [rule["ports"][0]["port"] for rule in policy["spec"]["ingress"] if peer in rule["from"]] == [
            2379
        ]


KEYS = st.lists(st.sampled_from([b"/a/", b"/a", b"/", b"0", b"\0", b"\xff"]), max_size=3).map(b"".join)


@given(st.dictionaries(st.tuples(KEYS, KEYS), st.sampled_from(["read", "write", "readwrite"])), KEYS)
def test_a_tenant_gets_exactly_what_is_both_asked_and_granted(asked: auth.Permissions, key: bytes) -> None:
    def allows(permissions: auth.Permissions, use: str) -> bool:
        ranges = (keys for keys, kind in permissions.items() if use in kind)
        return any(start <= key and (end == b"\0" or key < (end or start + b"\0")) for start, end in ranges)

    asked = {keys: kind for keys, kind in asked.items() if keys[0]}
    grant = Grant(namespace="a", selector={}, prefix="/a/", quota=None)
    confined = narrowed(asked, grant.permissions)
    assert narrowed(confined, grant.permissions) == confined
    for use in ("read", "write"):
        assert allows(confined, use) == (allows(asked, use) and key.startswith(b"/a/"))


async def test_the_status_tells_of_permissions_beyond_the_grant(world: World) -> None:
    asked = [{"prefix": "/shop", "access": "Read"}, {"prefix": "/shop2/", "access": "Write"}]
    assert (await join(world, "shop", permissions=asked))["reason"] == "NotAllowed"
    assert access(world, "shop/web") == {"/shop/": "read"}


async def test_a_tenant_cannot_lift_its_quota_or_limit_others(world: World) -> None:
    quotas = [{"prefix": prefix, "maxKeys": 99} for prefix in ("/mail/", "/mail/a/", "/mail", "/*/", "/x/")]
    await join(world, "stranger", quotas=quotas, permissions=[{"prefix": "", "access": "Write"}])
    await join(world, "mail", quotas=quotas, permissions=[{"prefix": "", "access": "Write"}])
    assert limits(world) == {"/shop/": 10, "/mail/": 20, "/mail/a/": 99}
    assert world.condition("Ready")["reason"] == "AllGood"
    world.kube.remove(USERS, world.kube.find(USERS, "mail", "web"))
    await run(world)
    assert (limits(world), access(world, "mail/web")) == ({"/shop/": 10, "/mail/": 20}, {})
    remove_label(world)
    await run(world)
    assert limits(world) == {"/shop/": 10}


async def test_a_grant_keeps_the_wildcards_other_limits_and_a_tenant_may_lower_it(world: World) -> None:
    world.change_spec({"quotas": [{"prefix": "/*/", "maxKeys": 3, "maxBytes": 1000}]})
    assert (await join(world, "shop", quotas=[{"prefix": "/shop/", "maxKeys": 5}]))["reason"] == "AllGood"
    assert (await join(world, "mail", quotas=[{"prefix": "/mail/", "maxBytes": 2000}]))[
        "reason"
    ] == "QuotaNotSet"
    assert limits(world) == {"/*/": 3, "/shop/": 5, "/mail/": 20}
    assert {rule.max_bytes for rule in world.accounts.quotas.values()} == {1000}


async def test_a_rule_that_only_reports_displaces_no_grant(world: World) -> None:
    world.change_spec({"quotas": [{"prefix": "/shop/", "maxKeys": 3, "reportOnly": True}]})
    await run(world)
    assert (limits(world), world.condition("QuotasReady")["reason"]) == ({"/shop/": 10}, "QuotaNotSet")


async def test_a_tenant_is_listed_until_its_access_has_ended(world: World) -> None:
    await join(world, "shop")
    for is_paused in (True, False):
        world.change_spec({"paused": is_paused, "grants": []})
        await run(world)
        assert ("tenants" in world.status()) == bool(access(world, "shop/web")) == is_paused


async def test_access_begins_only_under_the_quota(world: World) -> None:
    world.kube.put(USERS, kvuser("mail"))
    await world.fill_cache()
    await world.users.run_pass("mail", "web")
    assert (ready(world, "mail")["reason"], access(world, "mail/web")) == ("QuotaPending", {})


@pytest.mark.parametrize(("keys", "reason"), [(10, "QuotasSet"), (11, "QuotaNotSet")])
async def test_namespaces_that_share_a_prefix_need_the_same_quota(
    world: World, keys: int, reason: str
) -> None:
    world.change_spec(
        {"grants": [SHOP, {"namespace": "mail", "prefix": "/shop/", "quota": {"maxKeys": keys}}]}
    )
    await run(world)
    assert world.condition("QuotasReady")["reason"] == reason


async def test_a_tenant_names_only_secrets_of_its_own_namespace(world: World) -> None:
    set_secret(world, "login", {"password": "the owner's"})
    allow_users(world, "login", "*")
    assert (await join(world, "shop", passwordSecretRef={"name": "login"}))["reason"] == "PasswordInvalid"
    put_secret(world, {"password": b"ours"}, name="login", namespace="shop", annotations={ALLOW_USERS: "web"})
    await run(world)
    assert world.accounts.accepts("shop/web", "ours")


@pytest.mark.parametrize(("namespace", "user"), [("shop", "shop/web"), (NAMESPACE, "web")])
async def test_no_certificate_is_renewed_for_somebody_elses_name(
    world: World, namespace: str, user: str
) -> None:
    world.accounts.change(auth.AddUser(user, "a person's"))
    content = {"endpoints": b"x", "username": b"x"}
    put_secret(world, content, name="web", namespace=namespace, labels={LABEL_USER: "web"})
    assert (await join(world, namespace))["reason"] == "UsernameTaken"
    world.change_spec({"hibernated": True})
    await run(world)
    assert secret(world, namespace) == content


def test_long_names_stay_apart_and_fit_into_a_certificate() -> None:
    identities = [identity_of(kvuser("n" * 62 + end, username="u" * 64)) for end in "ab"]
    assert [len(user) for user in {identity.user for identity in identities}] == [64, 64]
    assert [identity_of_role("demo", identity.role) for identity in identities] == identities


async def test_without_a_grant_the_status_is_that_of_no_cluster(world: World) -> None:
    limit_operator(world, NAMESPACE, "stranger")
    await run(world)
    world.change_spec({"hibernated": True})
    answers = set()
    for namespace, name in ((NAMESPACE, "demo"), (NAMESPACE, "missing"), ("unwatched", "other")):
        shown = await join(world, "stranger", name, clusterRef={"name": name, "namespace": namespace})
        answers.add((shown["reason"], shown["message"].replace(f"{namespace}/{name}", "")))
    ((reason, message),) = answers
    assert (reason, "grant namespace stranger access" in message) == ("NotGranted", True)
    assert not list(world.kube.all(SECRETS, "stranger"))
    assert not world.status()["tenants"]["shop"]["watched"]


async def test_a_tenant_gets_no_certificate_while_authentication_is_off(world: World) -> None:
    await run(world)
    world.accounts.is_enabled = False
    world.kube.put(USERS, kvuser("shop"))
    await world.fill_cache()
    await world.users.run_pass("shop", "web")
    assert (ready(world, "shop")["reason"], secret(world, "shop")) == ("AuthenticationOff", {})


@pytest.mark.parametrize("is_asleep", [False, True])
async def test_withdrawing_and_narrowing_need_no_pass_of_the_kvusers(world: World, is_asleep: bool) -> None:
    def has_ended() -> bool:
        return (access(world, "shop/web"), access(world, "mail/web")) == ({"/shop/a/": "readwrite"}, {})

    await join(world, "shop")
    await join(world, "mail")
    earlier, password = deepcopy(world.accounts), secret(world, "mail")["password"].decode()
    world.change_spec({"hibernated": is_asleep})
    await run(world)
    remove_label(world)
    world.change_spec({"hibernated": False, "grants": [LABELLED, SHOP | {"prefix": "/shop/a/"}]})
    for _ in range(25):
        await turns(world, 1)
        assert has_ended() or not (is_asleep and any(pods_that_admit_users(world).values()))
    assert has_ended()
    assert pods_that_admit_users(world) == {"demo-0": True}
    world.accounts = earlier
    await turns(world, 3)
    assert has_ended()
    await run(world)
    assert ready(world, "mail")["reason"] == "NotGranted"
    assert "clusterID" not in world.kube.find(USERS, "mail", "web")["status"]
    world.change_spec({"grants": [{"namespace": "mail"}]})
    await run(world)
    assert world.accounts.accepts("mail/web", password)


async def test_a_namespace_that_took_the_operators_role_along_has_no_users(world: World, monkeypatch) -> None:
    def refusing(read):
        async def call(resource, namespace, *arguments, **options):
            if namespace == "shop":
                raise KubeRefusedError("forbidden", code=403)
            return await read(resource, namespace, *arguments, **options)

        return call

    limit_operator(world, NAMESPACE, "shop")
    await join(world, "shop")
    for name in ("list", "list_all"):
        monkeypatch.setattr(world.kube, name, refusing(getattr(world.kube, name)))
    with pytest.raises(KubeRefusedError):
        await world.cache.feeds[USERS, "shop"].relist()
    await world.reconciler.run_pass(NAMESPACE, "demo")
    assert "shop/web" not in world.accounts.roles
