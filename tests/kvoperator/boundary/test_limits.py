"""Each limit stops what a team could do to the operator, and lets ordinary objects through."""

import asyncio
import base64
import json
import logging
import random
from pathlib import Path

import certifi
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import given
from hypothesis import strategies as st
from kvnode.net.tls import files
from kvoperator.clients import cache
from kvoperator.clients.intake import admit, whole
from kvoperator.clients.kube import CLUSTERS, EVENTS, NETWORK_POLICIES, PODS, SECRETS, USERS
from kvoperator.clients.pem_limits import is_usable_key
from kvoperator.clients.scope import Reach, ScopeError, confined_to, reaching
from kvoperator.cluster.inspection import chains
from kvoperator.errors import LimitError
from kvoperator.model import memo, names
from kvoperator.model.network import policies_for, summarized
from kvoperator.model.quantity import parse_quantity
from kvoperator.runtime import loops
from kvoperator.runtime.kinds import all_kinds
from kvtest import pki
from kvtest.operator import accounts
from kvtest.operator.accounts import add_user, set_secret, user_condition
from kvtest.operator.mistakes import settled, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE
from kvtest.waiting import DEADLINE_S

PEM = serialization.Encoding.PEM
SYSTEM_BUNDLE = Path(certifi.where()).read_bytes()


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


def secret(**content):
    data = {key.replace("_", "."): base64.b64encode(value).decode() for key, value in content.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own", "namespace": "a"}, "data": data}


def authorities(*names):
    return b"".join(pki.authority(name).pem for name in names)


def pem_of(key):
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


# -- objects -------------------------------------------------------------------


async def test_a_field_that_is_too_large_is_named_and_delays_no_revocation(caplog):
    world = await settled(1, auth={"managed": True})
    user = add_user(world)
    await turns(world, 3)
    assert "shop" in world.accounts.roles
    world.change_spec({"podTemplate": {"spec": {"affinity": {"x": [{}] * 20_000}}}})
    world.kube.remove(USERS, user)
    with caplog.at_level(logging.WARNING):
        await turns(world, 3)
    assert world.condition("SpecInvalid")["message"] == "spec.podTemplate must be smaller than 512 KiB"
    assert "shop" not in world.accounts.roles
    assert {one.object for one in caplog.records if "exceeds a limit" in one.message} == {"apps/demo"}


async def test_an_object_that_is_too_large_is_named_in_the_status_until_it_is_corrected():
    world = await settled(1)
    pod = world.kube.find(PODS, NAMESPACE, "demo-0")
    world.kube.update(PODS, pod, lambda one: one["spec"].update(tolerations=[{}] * 20_000))
    await turns(world, 2)
    ready = world.condition("Ready")
    assert (ready["status"], ready["reason"]) == ("False", "Refused")
    assert ready["message"] == "the operator doesn't read Pod demo-0: it must be smaller than 1024 KiB"
    world.kube.update(PODS, pod, lambda one: one["spec"].pop("tolerations"))
    await turns(world, 2)
    assert world.condition("Ready")["status"] == "True"


async def test_huge_metadata_of_our_own_resource_changes_nothing():
    world = await settled(1)
    labels = {f"label-{number}": "" for number in range(30_000)}
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["metadata"].update(labels=labels))
    world.set_replicas(3)
    await world.settle()
    assert len(world.voters()) == 3


async def test_a_policy_with_thousands_of_addresses_is_understood():
    world = await settled(1)
    peers = [{"ipBlock": {"cidr": f"198.18.{number // 256}.{number % 256}/32"}} for number in range(20_000)]
    spec = {"podSelector": {}, "ingress": [{"from": peers}], "egress": [{"to": peers}]}
    head = {"apiVersion": NETWORK_POLICIES.api_version, "metadata": {"name": "cloud", "namespace": NAMESPACE}}
    world.kube.put(NETWORK_POLICIES, head | {"spec": spec})
    await turns(world, 3)
    assert world.condition("Ready")["status"] == "True"
    assert len(json.dumps(await world.cache.get(NETWORK_POLICIES, NAMESPACE, "cloud"))) < 500


PEERS = st.sampled_from(
    [{"ipBlock": {}}, {"podSelector": {}}, {"podSelector": {}, "namespaceSelector": {}}]
    + [{"podSelector": {"matchLabels": {names.LABEL_CLUSTER: name}}} for name in "abc"]
)
PORTS = st.sampled_from([{"port": 2379}, {"port": 2380}, {"port": 2380, "protocol": "UDP"}])
RULES = st.fixed_dictionaries({}, optional={"from": st.lists(PEERS), "ports": st.lists(PORTS)})


@given(st.lists(RULES, max_size=4), st.sampled_from([["Ingress"], ["Egress"], ["Ingress", "Egress"]]))
def test_a_policys_summary_says_the_same(rules, types):
    def conclusions(spec):
        return [policies_for(name, [{}], [{"metadata": {"name": "p"}, "spec": spec}]) for name in "abc"]

    spec = {"podSelector": {}, "policyTypes": types, "ingress": rules}
    assert conclusions(summarized(spec)) == conclusions(spec)


def test_a_long_event_is_cut():
    event = {"kind": EVENTS.kind, "metadata": {"name": "e"}, "message": "x" * 600_000, "related": nested(99)}
    assert len(json.dumps(whole(admit(event)))) < 2000


def test_a_quantity_has_few_digits():
    assert parse_quantity("1" * 64) == pytest.approx(parse_quantity("1.1111111111e63"))
    with pytest.raises(ValueError, match="not a quantity"):
        parse_quantity("1" * 65)


# -- certificates and keys -----------------------------------------------------


@pytest.mark.parametrize(
    ("content", "allowed"),
    [
        (lambda: {"ca_crt": authorities("ca") * 501}, "at most 500 certificates"),
        (lambda: {"tls_crt": authorities(*["ca"] * 33)}, "at most 32 certificates with the same subject"),
        (
            lambda: {"ca_crt": pki.authority("ca", None, pki.raw_extension("1.2.3", bytes(70_000))).pem},
            "above 64 KiB",
        ),
        (lambda: {"password": b"x" * 4097}, "at most 4096 bytes"),
    ],
)
def test_a_secret_beyond_a_limit_is_refused(content, allowed):
    with pytest.raises(LimitError, match=f"doesn't read Secret own: .* {allowed}"):
        whole(admit(secret(**content())))


def test_two_bundles_cost_few_signature_checks(monkeypatch):
    checked, has_issued = [], files.has_issued
    monkeypatch.setattr(files, "has_issued", lambda *pair: checked.append(pair) or has_issued(*pair))
    assert not files.trusts_any(SYSTEM_BUNDLE, authorities("ca", "other"))
    assert not files.trusts_any(authorities("ca", "ca"), authorities("ca"))
    assert files.trusts_any(authorities(*["ca"] * 30), authorities(*["ca"] * 30))
    assert len(checked) == 2


@pytest.mark.costly
def test_a_systems_bundle_and_a_long_rsa_key_work():
    key = rsa.generate_private_key(65537, 8192)
    ca = pki.authority("ca")
    certificate = pki.issue(pki.common_names("root"), ca, key=key)
    bundle = SYSTEM_BUNDLE + ca.pem
    content = secret(tls_key=pem_of(key), tls_crt=certificate.pem, ca_crt=bundle)
    assert whole(admit(content)) == content
    assert is_usable_key(pem_of(key))


def test_a_key_that_would_take_long_is_refused():
    def der(tag, body):
        return (
            bytes([tag, 0x82]) + len(body).to_bytes(2, "big") + body
            if body[127:]
            else bytes([tag, len(body)]) + body
        )

    def number(bits):
        return der(
            2, (random.Random(bits).getrandbits(bits) | 1 << bits - 1 | 1).to_bytes(bits // 8 + 1, "big")
        )

    parameters = der(0x30, number(60_000) + number(59_992) + number(59_984))
    algorithm = der(0x30, bytes.fromhex("06072a8648ce380401") + parameters)
    assert not is_usable_key(der(0x30, b"\2\1\0" + algorithm + der(4, number(59_976))))
    assert is_usable_key(pem_of(pki.new_key()))


# -- caches --------------------------------------------------------------------


def test_remembered_results_are_limited_in_bytes():
    calls = []
    copy = memo.memoized(lambda content: calls.append(("copy", content[0])) or content)
    size = memo.memoized(lambda content: calls.append(("size", content[0])) or len(content))
    files = [bytes([number]) * 1_000_000 for number in range(10)]
    for content in files:
        assert size(copy(content)) == 1_000_000
    calls.clear()
    for content in (files[-1], files[0]):
        assert size(copy(content)) == 1_000_000
    assert calls == [("copy", 0)]


def test_a_chain_costs_few_signature_checks(monkeypatch):
    checked, has_signed = [], chains._has_signed
    monkeypatch.setattr(chains, "_has_signed", lambda *pair: checked.append(pair) or has_signed(*pair))
    issued = [pki.authority("ca")]
    for _ in range(10):
        issued.insert(0, pki.authority("ca", issued[0]))
    trusted, presented = authorities(*["ca"] * 32), b"".join(one.pem for one in issued)
    chains.chain_to(chains.decode(trusted), chains.decode(presented), 0)
    assert len(checked) == 32


async def test_cached_secrets_are_limited_in_bytes(monkeypatch):
    monkeypatch.setattr(cache, "_MAX_RESPONSE_BYTES", 1 << 20)
    world = await settled(1)
    for number in range(20):
        set_secret(world, f"large-{number}", {"file": "x" * 200_000})
        assert await world.cache.get(SECRETS, NAMESPACE, f"large-{number}")
    assert len(json.dumps(list(world.cache._responses.values()))) < 1 << 20


async def test_roles_without_kvusers_are_removed_even_if_they_are_too_large_to_keep(monkeypatch):
    world = await settled(1, auth={"managed": True})
    users = [add_user(world, f"app{number}") for number in range(4)]
    await turns(world, 4)
    for user in users[1:]:
        world.kube.remove(USERS, user)
    monkeypatch.setattr("kvoperator.base.known_auth._MAX_BYTES", 300)
    world.restart_operator()
    await turns(world, 4)
    assert world.accounts.roles.keys() == {"root", "app0"}
    assert world.reconciler.tools.known_auth[NAMESPACE, NAME].roles is not None


# -- statuses ------------------------------------------------------------------


@pytest.mark.costly
async def test_one_tenants_refused_quotas_leave_room_in_the_status():
    world = await settled(1, auth={"managed": True})
    world.change_spec({"grants": [{"namespace": "noisy"}, {"namespace": "quiet"}]})

    def apply(namespace, name, prefix):
        spec = {
            "clusterRef": {"name": NAME, "namespace": NAMESPACE},
            "quotas": [{"prefix": prefix, "maxKeys": 1}],
        }
        metadata = {"name": name, "namespace": namespace}
        world.kube.put(
            USERS, {"apiVersion": USERS.api_version, "kind": USERS.kind, "metadata": metadata, "spec": spec}
        )

    for number in range(1500):
        apply("noisy", f"user-{number:04}", "\U000e0001" * 256)
    apply("quiet", "app", "/quiet/small/")
    await turns(world, 4)
    status = the_cluster(world)["status"]
    assert len(json.dumps(status)) < 700_000
    assert status["quotas"]["users"][-1]["name"] == "quiet/app"
    for _ in range(2):
        await world.users.run_pass("noisy", "user-1499")
    (ready,) = world.kube.find(USERS, "noisy", "user-1499")["status"]["conditions"]
    assert "has no room to report on so many KVUsers" in ready["message"]


# -- the runtime -----------------------------------------------------------------


async def test_a_pass_that_takes_too_long_is_cancelled_and_reported(monkeypatch):
    world = await settled(1, auth={"managed": True})
    add_user(world)
    await world.fill_cache()
    monkeypatch.setattr(loops, "_DEADLINE_S", 0.05)
    runtime = loops.Runtime(all_kinds(), world.reconciler.tools, concurrency=4, on_lost=print)
    with monkeypatch.context() as slow:
        slow.setattr(accounts._Session, "change", lambda *_: asyncio.Event().wait())
        await runtime._run_pass_safely(USERS, asyncio.Semaphore(), (NAMESPACE, "shop"))
    assert runtime.oldest_pass_s() == 0
    assert [one["involvedObject"]["name"] for one in events(world, "DeadlineExceeded")] == ["shop"]
    await turns(world, 3)
    assert user_condition(world)["status"] == "True"


def events(world, reason):
    return [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == reason]


async def test_one_teams_slow_objects_leave_slots_to_others():
    world = await settled(1)
    runtime = loops.Runtime(all_kinds(), world.reconciler.tools, concurrency=4, on_lost=print)
    served = asyncio.Event()

    async def run_pass(namespace, name):
        served.set() if namespace == "other" else await asyncio.Event().wait()

    for resource in runtime._reconcilers:
        runtime._reconcilers[resource].run_pass = run_pass
        runtime._loops[resource]._spread_s = 0
    (kind, *_) = all_kinds()
    for key in (*(("team", f"slow-{number}") for number in range(8)), ("other", "demo")):
        runtime.trigger(kind.resource, key)
    try:
        async with asyncio.timeout(min(DEADLINE_S, loops._DEADLINE_S / 2)):
            await served.wait()
    finally:
        await runtime.stop()


async def test_work_on_one_object_stays_in_its_namespace():
    world = await settled(1, auth={"managed": True})
    read = (SECRETS, NAMESPACE, "demo-root")
    with confined_to("team"):
        for reader in (world.cache, world.kube):
            with pytest.raises(ScopeError):
                await reader.get(*read)
            with reaching(Reach.GRANTING_CLUSTER, "third"), pytest.raises(ScopeError):
                await reader.get(*read)
            with reaching(Reach.GRANTING_CLUSTER, NAMESPACE):
                assert await reader.get(*read)
                with pytest.raises(ScopeError):
                    await reader.patch(PODS, NAMESPACE, "demo-0", {})
