"""The operator gives up its fields of a spec. test_authors_on_api_server.py shows what authors gain."""

import json
from copy import deepcopy

import pytest
from kvoperator.clients.kube import CLUSTERS
from kvoperator.cluster.authors import LAST_APPLIED
from kvoperator.errors import KubeRefusedError
from kvtest.operator import advice
from kvtest.operator.mistakes import settled, the_cluster, turns


def entry(manager, **spec):
    fields = {"f:metadata": {"f:annotations": {"f:kvcluster.dev/a": {}}}, "f:spec": spec}
    return {"manager": manager, "operation": "Update", "fieldsV1": deepcopy(fields)}


TLS = {"f:tls": {"f:managed": {}}}
OTHERS = [entry("helm", **TLS), entry("kubectl-patch", **TLS)]
ENTRIES = [entry("kvoperator", **TLS), entry("kvcluster-plugin", **TLS), *OTHERS]


def set_managers(world):
    world.kube.update(
        CLUSTERS, the_cluster(world), lambda one: one["metadata"].update(managedFields=deepcopy(ENTRIES))
    )


async def test_it_gives_up_only_our_fields_and_only_in_the_spec():
    world = await settled()
    set_managers(world)
    await turns(world, 3)
    released = [entry("kvoperator"), entry("kvcluster-plugin"), *OTHERS]
    assert the_cluster(world)["metadata"]["managedFields"] == released


@pytest.mark.parametrize("is_refused", [True, False], ids=["refused", "undone"])
async def test_a_policy_that_prevents_that_holds_up_nothing(is_refused, monkeypatch):
    world, attempts = await settled(), []
    patch = world.kube.patch

    async def guarded(resource, namespace, name, change, **options):
        if "managedFields" in change.get("metadata", {}):
            attempts.append(world.now_s)
            if is_refused:
                raise KubeRefusedError("denied", code=403)
            change = {}
        return await patch(resource, namespace, name, change, **options)

    monkeypatch.setattr(world.kube, "patch", guarded)
    set_managers(world)
    world.set_replicas(5)
    await turns(world, 80)
    assert world.is_settled()
    assert 2 <= len(attempts) <= 3


async def test_the_advice_for_an_open_cluster_contradicts_no_manifest():
    world = await settled(tls={"managed": False})
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["spec"].pop("auth"))
    secure, _ = await advice.await_advice(world, "Open")
    assert "manifest" in secure["purpose"]
    await advice.follow_to_outcome(world, secure)
    assert (world.accounts.is_enabled, the_cluster(world)["spec"]["tls"]) == (True, {"managed": False})


async def migrated(last_applied, **config):
    def store(live):
        live["spec"]["config"] = {"quotaBytes": "100Mi", **config}
        live["metadata"]["annotations"][LAST_APPLIED] = last_applied

    world = await settled()
    world.kube.update(CLUSTERS, the_cluster(world), store)
    world.restart_operator()
    await turns(world, 3)
    assert the_cluster(world)["spec"]["config"] == {"quota": "100Mi", **config}
    return the_cluster(world)["metadata"]["annotations"][LAST_APPLIED]


@pytest.mark.parametrize(
    "text",
    ["", "[]", "{}", '{"spec": 1}', '{"spec": {"config": [1]}}', "[" * 50_000],
    ids=lambda text: text[:30],
)
async def test_any_text_may_stand_for_the_last_apply(text):
    assert await migrated(text) == text


async def test_kubectl_gets_only_the_fields_that_were_made_of_its_own():
    text = json.dumps({"spec": {"config": {"quotaBytes": "100Mi"}}})
    assert json.loads(await migrated(text))["spec"]["config"]["quota"] == "100Mi"
    assert await migrated(text, quota="200Mi") == text
