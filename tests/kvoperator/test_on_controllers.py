"""What the operator expects from Kubernetes' own controllers. Nothing runs in the pods."""

import itertools
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from kvoperator.clients.kube import PODS, STATEFUL_SETS
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.clients.warning_events import WarningReader
from kvoperator.cluster.observe import observe_objects
from kvoperator.manifests.workload import WorkloadInputs, stateful_set
from kvoperator.model.status import Images
from kvtest.operator.apiserver import ApiServer, running_controllers
from kvtest.operator.specs import settled_spec
from kvtest.waiting import DEADLINE_S, until

pytestmark = pytest.mark.outside

NAMESPACE = "controlled"

CONTROLLERS = ("statefulset", "garbage-collector", "persistentvolume-binder", "resourcequota")


@pytest.fixture(scope="module")
def controllers(api_server: ApiServer) -> Iterator[None]:
    with running_controllers(api_server, CONTROLLERS):
        yield


@pytest.fixture
async def kube(
    api_server: ApiServer, controllers: None, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[KubeClient]:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    client = KubeClient(await log_in())
    yield client
    await client.close()


def workload(size: str, *, namespace: str = NAMESPACE, storage_class: str | None = None) -> dict[str, Any]:
    manifest = stateful_set(
        WorkloadInputs(
            cluster="demo",
            namespace=namespace,
            uid="none",
            spec=settled_spec({"storage": {"size": size}}),
            images=Images(node="node:1", agent="operator:1"),
            replicas=3,
            initial_state="existing",
            quota_bytes=None,
            claim_size=size,
            storage_class=storage_class,
        )
    )
    # The owner doesn't exist, so the garbage collector would delete the StatefulSet.
    del manifest["metadata"]["ownerReferences"]
    return manifest


@pytest.mark.timeout(4 * DEADLINE_S)
async def test_pods_survive_the_deletion_of_their_stateful_set_and_belong_to_the_next(
    kube: KubeClient, api_server: ApiServer
) -> None:
    async def owners() -> dict[str, str]:
        """The StatefulSet of each pod that has one, by the pod's uid."""
        return {
            pod["metadata"]["uid"]: owner["uid"]
            for pod in await kube.list(PODS, NAMESPACE)
            for owner in pod["metadata"].get("ownerReferences") or ()
        }

    async def owned_by(uid: str) -> set[str] | None:
        found = await owners()
        return set(found) if list(found.values()) == [uid] * 3 else None

    async def is_gone() -> bool:
        return await kube.get(STATEFUL_SETS, NAMESPACE, "demo") is None

    async def orphan_is_gone() -> bool:
        return await kube.get(PODS, NAMESPACE, "orphan") is None

    first = (await kube.apply(workload("1Gi")))["metadata"]["uid"]
    pods = await until(lambda: owned_by(first), "three pods")
    # The garbage collector processes pods in order, and deletes those that it sees only after their owner is
    # gone. So wait until it has processed a later pod.
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "none", "uid": "none"}
    orphan = {
        "metadata": {"name": "orphan", "ownerReferences": [owner]},
        "spec": {"containers": [{"name": "main", "image": "none"}]},
    }
    assert api_server.request("POST", f"/api/v1/namespaces/{NAMESPACE}/pods", orphan)[0] == 201
    await until(orphan_is_gone, "the garbage collector is up to date")
    await kube.delete(STATEFUL_SETS, NAMESPACE, "demo", uid=first, keeps_dependents=True)
    await until(is_gone, "the StatefulSet is gone")
    second = (await kube.apply(workload("100Gi")))["metadata"]["uid"]
    assert await until(lambda: owned_by(second), "the pods are taken over") == pods


async def test_kubernetes_says_in_events_why_a_volume_is_missing(
    kube: KubeClient, api_server: ApiServer
) -> None:
    namespace, spec = "limited", settled_spec({"storage": {"storageClassName": "fst"}})
    quota = {"metadata": {"name": "claims"}, "spec": {"hard": {"persistentvolumeclaims": "1"}}}
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    api_server.request("POST", f"/api/v1/namespaces/{namespace}/resourcequotas", quota)

    # This clock advances by ten seconds with every call, so the reader never waits.
    reader = WarningReader(kube, itertools.count(0, 10).__next__)

    async def messages() -> tuple[str, str] | None:
        metadata = {"name": "demo", "namespace": namespace, "uid": "none", "resourceVersion": "1"}
        images = Images(node="node:1", agent="operator:1")
        observed = await observe_objects(kube, {"metadata": metadata}, images, time.time())
        observed = await reader.add_to(observed, spec)
        assert observed.workload is not None
        found = (observed.workload.warning, "".join(claim.warning for claim in observed.claims))
        return found if all(found) else None

    async def quota_is_known() -> bool:
        path = f"/api/v1/namespaces/{namespace}/resourcequotas/claims"
        return "hard" in api_server.request("GET", path)[1].get("status", {})

    await until(quota_is_known, "the quota is in force")
    await kube.apply(workload("1Gi", namespace=namespace, storage_class="fst"))
    refused, pending = await until(messages, "two warnings")
    assert "exceeded quota: claims" in refused
    assert pending == 'storageclass.storage.k8s.io "fst" not found'
