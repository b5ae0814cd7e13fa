"""The operator and its Kubernetes client, with a real kube-apiserver."""

import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, LEASES
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.errors import KubeConflictError, KubeRefusedError, LeadershipLostError
from kvoperator.manifests.credentials import content_of
from kvoperator.manifests.services import headless_service
from kvoperator.model.names import ANNOTATION_HANDOVERS, DEFAULTS_MARK, common_labels
from kvoperator.runtime.leader import Leadership
from kvtest.documents import blocks
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.kube_client import Connection
from kvtest.plugin import Plugin
from kvtest.ports import free_port
from kvtest.waiting import DEADLINE_S, wait_until

# Some tests start several operators. On a busy machine, each start takes up to a minute.
pytestmark = pytest.mark.timeout(600)

NAMESPACE = "operated"
CLUSTER_PATH = f"/apis/kvcluster.dev/v1beta1/namespaces/{NAMESPACE}/kvclusters"
_serial = itertools.count()


def unique(prefix: str) -> str:
    return f"{prefix}{next(_serial)}"


def cluster(name: str, spec: dict[str, Any] | None = None) -> dict[str, Any]:
    return {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVCluster",
        "metadata": {"name": name},
        "spec": spec or {"replicas": 3, "storage": {"size": "1Gi"}},
    }


@pytest.fixture
async def kube(api_server: ApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KubeClient]:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    client = KubeClient(await log_in())
    yield client
    await client.close()


def claim(name: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }


@pytest.mark.outside
async def test_applying_the_same_object_twice_changes_nothing(kube: KubeClient) -> None:
    manifest = headless_service(unique("svc"), NAMESPACE, "0000")
    first = await kube.apply(manifest)
    second = await kube.apply(manifest)
    assert second["metadata"]["resourceVersion"] == first["metadata"]["resourceVersion"]


@pytest.mark.outside
async def test_a_field_that_is_no_longer_applied_is_removed(kube: KubeClient) -> None:
    manifest = headless_service(unique("svc"), NAMESPACE, "0000")
    await kube.apply({**manifest, "spec": {**manifest["spec"], "sessionAffinity": "ClientIP"}})
    assert (await kube.apply(manifest))["spec"]["sessionAffinity"] == "None"


@pytest.mark.outside
async def test_applying_takes_fields_back_from_others(kube: KubeClient, api_server: ApiServer) -> None:
    manifest = headless_service(unique("svc"), NAMESPACE, "0000")
    await kube.apply(manifest)
    name = manifest["metadata"]["name"]
    path = f"/api/v1/namespaces/{NAMESPACE}/services/{name}?fieldManager=someone"
    patch = {"spec": {"publishNotReadyAddresses": False}}
    assert api_server.request("PATCH", path, patch, "application/merge-patch+json")[0] == 200
    assert (await kube.apply(manifest))["spec"]["publishNotReadyAddresses"] is True


@pytest.mark.outside
async def test_applying_on_a_stale_version_is_refused(kube: KubeClient) -> None:
    manifest = headless_service(unique("svc"), NAMESPACE, "0000")
    stored = await kube.apply(manifest)
    version = stored["metadata"]["resourceVersion"]
    changed = {**manifest, "metadata": {**manifest["metadata"], "labels": {"a": "b"}}}
    await kube.apply(changed, resource_version=version)
    with pytest.raises(KubeConflictError):
        await kube.apply(manifest, resource_version=version)


@pytest.mark.outside
async def test_only_the_object_with_the_uid_is_deleted(kube: KubeClient) -> None:
    name = unique("claim")
    stored = await kube.create(CLAIMS, NAMESPACE, claim(name))
    with pytest.raises(KubeConflictError):
        await kube.delete(CLAIMS, NAMESPACE, name, uid="11111111-2222-3333-4444-555555555555")
    assert await kube.get(CLAIMS, NAMESPACE, name) is not None
    await kube.delete(CLAIMS, NAMESPACE, name, uid=stored["metadata"]["uid"])
    left = await kube.get(CLAIMS, NAMESPACE, name)
    assert left is None or "deletionTimestamp" in left["metadata"]
    await kube.delete(CLAIMS, NAMESPACE, unique("nothing"), uid="x")


@pytest.mark.outside
async def test_a_patch_for_another_uid_is_refused(kube: KubeClient) -> None:
    name = unique("claim")
    await kube.create(CLAIMS, NAMESPACE, claim(name))
    patch = {"metadata": {"labels": {"a": "b"}}}
    with pytest.raises((KubeConflictError, KubeRefusedError)):
        await kube.patch(CLAIMS, NAMESPACE, name, patch, uid="11111111-2222-3333-4444-555555555555")
    stored = await kube.get(CLAIMS, NAMESPACE, name)
    assert stored is not None
    assert "labels" not in stored["metadata"]


@pytest.mark.outside
async def test_a_status_patch_on_a_stale_version_is_refused(kube: KubeClient) -> None:
    name = unique("kvc")
    stored = await kube.create(CLUSTERS, NAMESPACE, cluster(name))
    version = stored["metadata"]["resourceVersion"]
    patch = {"status": {"replicas": 1}}
    await kube.patch(CLUSTERS, NAMESPACE, name, patch, resource_version=version, subresource="status")
    with pytest.raises(KubeConflictError):
        await kube.patch(CLUSTERS, NAMESPACE, name, patch, resource_version=version, subresource="status")


class Clock:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


@pytest.mark.outside
async def test_one_of_two_holds_the_lease_and_a_dead_holder_is_replaced(kube: KubeClient) -> None:
    clock, name = Clock(), unique("lease")
    first, second = (
        Leadership(kube, namespace=NAMESPACE, name=name, identity=identity, clock=clock)
        for identity in ("first", "second")
    )
    assert await first.try_acquire()
    assert not await second.try_acquire()
    await first.confirm()
    clock.now_s += 9
    assert await first.try_acquire()
    assert not await second.try_acquire()
    clock.now_s += 14.9
    assert not await second.try_acquire()
    assert not first.is_held
    clock.now_s += 0.2
    assert await second.try_acquire()
    with pytest.raises(LeadershipLostError):
        await first.confirm()
    assert not await first.try_acquire()
    lease = await kube.get(LEASES, NAMESPACE, name)
    assert lease is not None
    assert (lease["spec"]["holderIdentity"], lease["spec"]["leaseTransitions"]) == ("second", 2)


@pytest.mark.outside
async def test_a_frozen_leader_notices_the_lost_lease_before_it_acts(kube: KubeClient) -> None:
    name = unique("lease")
    frozen_clock, other_clock = Clock(), Clock()
    frozen = Leadership(kube, namespace=NAMESPACE, name=name, identity="frozen", clock=frozen_clock)
    other = Leadership(kube, namespace=NAMESPACE, name=name, identity="other", clock=other_clock)
    assert await frozen.try_acquire()
    await other.try_acquire()
    other_clock.now_s += 16
    assert await other.try_acquire()
    # The frozen one's own clock says that nothing has happened.
    assert frozen.is_held
    with pytest.raises(LeadershipLostError):
        await frozen.confirm()


@pytest.mark.outside
async def test_a_released_lease_is_taken_at_once(kube: KubeClient) -> None:
    name = unique("lease")
    first = Leadership(kube, namespace=NAMESPACE, name=name, identity="first")
    second = Leadership(kube, namespace=NAMESPACE, name=name, identity="second")
    assert await first.try_acquire()
    await first.release()
    assert await second.try_acquire()


class Operator:
    """`kvoperator run` as a child process."""

    def __init__(
        self, api_server: ApiServer, name: str, directory: Path, namespaces: str, lease: str
    ) -> None:
        self.port = free_port()
        self.lease = lease
        self.log = directory / f"{name}.log"
        env = {
            **os.environ,
            "KUBECONFIG": str(api_server.kubeconfig()),
            "KVOPERATOR_NODE_IMAGE": "kvcluster-node:test",
            "KVOPERATOR_AGENT_IMAGE": "kvcluster-operator:test",
            "KVOPERATOR_HTTP_PORT": str(self.port),
            "KVOPERATOR_WATCH_NAMESPACES": namespaces,
            "KVOPERATOR_LEASE_NAME": lease,
            "POD_NAMESPACE": NAMESPACE,
            "POD_NAME": name,
        }
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "kvoperator", "run"], env=env, stdout=log, stderr=log
            )

    def get(self, path: str) -> str:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=5) as answer:
                return str(answer.read().decode())
        except OSError:
            return ""

    def is_leading(self) -> bool:
        return "kvoperator_is_leader 1.0" in self.get("/metrics")

    def stop(self) -> int:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=DEADLINE_S)


@contextmanager
def operators(
    api_server: ApiServer, directory: Path, *names: str, namespaces: str = NAMESPACE, lease: str = ""
) -> Iterator[list[Operator]]:
    """Run operators that share a Lease, by default a new one."""
    started: list[Operator] = []
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    lease = lease or unique("operators")
    try:
        for name in names:
            started.append(Operator(api_server, name, directory, namespaces, lease))
        yield started
    except BaseException:
        for operator in started:
            print(f"--- {operator.log.name}\n{operator.log.read_text()[-4000:]}")
        raise
    finally:
        for operator in started:
            if operator.process.poll() is None:
                operator.process.kill()
            operator.process.wait(timeout=DEADLINE_S)


def read(api_server: ApiServer, path: str) -> dict[str, Any] | None:
    code, answer = api_server.request("GET", path)
    return answer if code == 200 else None


@pytest.mark.slow
@pytest.mark.outside
def test_a_new_cluster_gets_its_objects_once(api_server: ApiServer, tmp_path: Path) -> None:
    name = unique("fresh")
    with operators(api_server, tmp_path, "one") as (operator,):
        wait_until(operator.is_leading, "leading")
        assert operator.get("/healthz") == "ok\n"
        assert api_server.request("POST", CLUSTER_PATH, cluster(name))[0] == 201
        workload_path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{name}"
        workload = wait_until(lambda: read(api_server, workload_path), "a StatefulSet")
        assert workload["spec"]["replicas"] == 3
        assert workload["spec"]["updateStrategy"] == {"type": "OnDelete"}
        for path in (
            f"/api/v1/namespaces/{NAMESPACE}/services/{name}-peers",
            f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{name}",
            f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{name}",
        ):
            assert read(api_server, path) is not None, path
        # The client Service is created only when the cluster exists.
        assert read(api_server, f"/api/v1/namespaces/{NAMESPACE}/services/{name}") is None

        def reason() -> str | None:
            live = read(api_server, f"{CLUSTER_PATH}/{name}") or {}
            conditions = live.get("status", {}).get("conditions", [])
            return next((one["reason"] for one in conditions if one["type"] == "Available"), None)

        wait_until(lambda: reason() == "Bootstrapping", "a condition")

        def events() -> set[str]:
            found = read(api_server, f"/api/v1/namespaces/{NAMESPACE}/events") or {}
            return {one["reason"] for one in found["items"] if one["involvedObject"]["name"] == name}

        wait_until(lambda: "Bootstrapping" in events(), "an event")
        assert "Created" not in events()  # one Event stands for all objects of a new cluster

        def versions() -> list[str]:
            paths = (f"{CLUSTER_PATH}/{name}", workload_path)
            return [(read(api_server, path) or {})["metadata"]["resourceVersion"] for path in paths]

        settled = wait_until(lambda: _stable(versions, 3.0), "no more writes")
        restarted = operator.stop()
        assert restarted == 0
        with operators(api_server, tmp_path, "two", lease=operator.lease) as (successor,):
            wait_until(successor.is_leading, "leading")
            wait_until(lambda: 'outcome="done"' in successor.get("/metrics"), "a pass")
            assert _stable(versions, 3.0) == settled

            assert api_server.request("DELETE", f"{CLUSTER_PATH}/{name}")[0] == 200
            wait_until(lambda: read(api_server, f"{CLUSTER_PATH}/{name}") is None, "the deletion")
            assert successor.stop() == 0


@pytest.mark.slow
@pytest.mark.outside
@pytest.mark.parametrize("names", ["ab", pytest.param("a", marks=pytest.mark.nightly)])
def test_a_blind_operator_hands_the_lease_over_and_keeps_running(
    api_server: ApiServer, tmp_path: Path, names: str
) -> None:
    namespace = unique("blind")
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})

    def create(path: str, manifest: dict[str, Any], status: dict[str, Any]) -> None:
        code, made = api_server.request("POST", path, manifest)
        assert code == 201, made
        code, made = api_server.request(
            "PUT", f"{path}/{made['metadata']['name']}/status", made | {"status": status}
        )
        assert code == 200, made

    manifest = cluster("dark") | {"metadata": {"name": "dark", "annotations": DEFAULTS_MARK}}
    manifest["spec"]["paused"] = True
    create(
        CLUSTER_PATH.replace(NAMESPACE, namespace),
        manifest,
        {"clusterID": "1", "members": [{"name": "dark-0", "id": "1"}]},
    )
    pod = {
        "metadata": {"name": "dark-0", "labels": common_labels("dark", "member")},
        "spec": {"containers": [{"name": "kvnode", "image": "none"}]},
    }
    create(f"/api/v1/namespaces/{namespace}/pods", pod, {"conditions": [{"type": "Ready", "status": "True"}]})
    with operators(api_server, tmp_path, *names, namespaces=namespace) as started:
        path = f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases/{started[0].lease}"
        wait_until(lambda: (lease := read(api_server, path)) and lease["spec"]["leaseTransitions"] == 2)
        lease = read(api_server, path)
        assert lease["metadata"]["annotations"][ANNOTATION_HANDOVERS] == "1"
        holders = [name == lease["spec"]["holderIdentity"][0] for name in names]
        wait_until(lambda: ['name="dark"' in one.get("/metrics") for one in started] == holders)
        assert [one.is_leading() for one in started] == holders
        assert {one.stop() for one in started} == {0}
    api_server.request("DELETE", f"/api/v1/namespaces/{namespace}/pods/dark-0")


def _stable(read_now: Callable[[], list[str]], seconds: float) -> list[str] | None:
    """The value, if it stays the same for this long."""
    first, until = read_now(), time.monotonic() + seconds
    while time.monotonic() < until:
        if read_now() != first:
            return None
        time.sleep(0.2)
    return first


@pytest.mark.slow
@pytest.mark.outside
def test_the_second_operator_takes_over_when_the_first_is_killed(
    api_server: ApiServer, tmp_path: Path
) -> None:
    # These operators serve all namespaces, and would first build the clusters that other tests have left.
    api_server.request("DELETE", CLUSTER_PATH.replace(NAMESPACE, "default"))
    with operators(api_server, tmp_path, "a", "b", namespaces="") as both:
        leader = wait_until(lambda: next((one for one in both if one.is_leading()), None), "a leader")
        standby = next(one for one in both if one is not leader)
        wait_until(lambda: standby.get("/readyz") == "ok\n", "a ready standby")
        assert not standby.is_leading()
        leader.process.kill()
        wait_until(standby.is_leading, "a takeover")
        name = unique("after")
        assert api_server.request("POST", CLUSTER_PATH, cluster(name))[0] == 201
        path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{name}"
        wait_until(lambda: read(api_server, path), "a StatefulSet")
        assert standby.stop() == 0


@pytest.mark.slow
@pytest.mark.outside
def test_an_operator_whose_lease_is_stolen_exits(api_server: ApiServer, tmp_path: Path) -> None:
    with operators(api_server, tmp_path, "robbed") as (operator,):
        wait_until(operator.is_leading, "leading")
        path = f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases/{operator.lease}"
        patch = {"spec": {"holderIdentity": "thief"}}
        assert api_server.request("PATCH", path, patch, "application/merge-patch+json")[0] == 200
        assert operator.process.wait(timeout=DEADLINE_S) == 1
        assert "the lease was lost" in operator.log.read_text()


@pytest.mark.costly
def test_a_missing_setting_is_named() -> None:
    env = {key: value for key, value in os.environ.items() if not key.startswith("KVOPERATOR_")}
    done = subprocess.run(
        [sys.executable, "-m", "kvoperator", "run"],
        env=env,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
    )
    assert done.returncode == 2
    assert "KVOPERATOR_NODE_IMAGE is not set" in done.stderr


def team_namespaces(api_server: ApiServer) -> tuple[str, str]:
    names = unique("team"), unique("other")
    for name in names:
        assert api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})[0] == 201
    return names


def wait_for_invalid_spec(api_server: ApiServer, path: str) -> str:
    def message() -> str:
        # The answer is not parsed: it may be nested too deeply for Python.
        with Connection(api_server) as connection:
            text = connection.opened_stream(path).read().decode()
        found = re.search(r'"message":"([^"]*)","observedGeneration":\d+,"reason":"SpecInvalid"', text)
        return found[1] if found else ""

    wait_until(message, what="the status names the mistake")
    return message()


@pytest.mark.slow
@pytest.mark.outside
def test_a_path_gets_no_password_of_another_namespace(api_server: ApiServer, tmp_path: Path) -> None:
    team, other = team_namespaces(api_server)
    secret = {"metadata": {"name": "shared"}, "stringData": {"username": "root", "password": "of-the-other"}}
    assert api_server.request("POST", f"/api/v1/namespaces/{other}/secrets", secret)[0] == 201
    for name, reference in (("mine", f"../../{other}/secrets/shared"), ("ordinary", "own")):
        manifest = cluster(name, {"auth": {"managed": True, "secretName": reference}})
        assert api_server.request("POST", CLUSTERS.path(team), manifest)[0] == 201
    with operators(api_server, tmp_path, "one", namespaces=f"{team},{other}"):
        assert "not a path" in wait_for_invalid_spec(api_server, CLUSTERS.path(team, "mine"))
    secrets = read(api_server, f"/api/v1/namespaces/{team}/secrets")["items"]
    assert b"of-the-other" not in [value for one in secrets for value in content_of(one).values()]

    (search,) = (
        one.text
        for one in blocks("sh")
        if one.document == "CHANGELOG.md" and "kvsnapshots,statefulsets" in one.text
    )
    found = Plugin(tmp_path, api_server.kubeconfig()).shell(search).text
    assert [line for line in found.splitlines() if f" {team}/" in line] == [f"KVCluster {team}/mine"]


@pytest.mark.slow
@pytest.mark.outside
def test_deeply_nested_objects_hold_up_no_other_team(api_server: ApiServer, tmp_path: Path) -> None:
    team, other = team_namespaces(api_server)
    context = ssl.create_default_context(cafile=api_server.ca_file)

    def send(method: str, path: str, manifest: dict[str, Any], nested: str = "") -> None:
        headers = {"Authorization": f"Bearer {api_server.token}", "Content-Type": "application/json"}
        body = json.dumps(manifest).replace('"NESTED"', nested).encode()
        request = urllib.request.Request(api_server.url + path, body, headers, method=method)
        urllib.request.urlopen(request, context=context).close()

    def misbehave(name: str) -> None:
        deep = cluster(name, {"podTemplate": {"spec": {"affinity": {"x": "NESTED"}}}})
        send("POST", CLUSTERS.path(team), deep, "[" * 9990 + "]" * 9990)
        entry = {"manager": "team", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"}
        metadata = {"name": name, "managedFields": [entry | {"fieldsV1": "NESTED"}]}
        fields = '{"f:a":' * 9900 + "{}" + "}" * 9900
        send("POST", CLAIMS.path(team), claim(name) | {"metadata": metadata}, fields)

    misbehave("listed")
    try:
        with operators(api_server, tmp_path, "one", namespaces=f"{team},{other}") as (operator,):
            wait_until(operator.is_leading, what="the operator leads")
            misbehave("watched")
            for name in ("listed", "watched"):
                message = wait_for_invalid_spec(api_server, CLUSTERS.path(team, name))
                assert message == "spec.podTemplate must be nested at most 64 levels deep"
            assert api_server.request("POST", CLUSTERS.path(other), cluster("demo"))[0] == 201
            workload = f"/apis/apps/v1/namespaces/{other}/statefulsets/demo"
            wait_until(lambda: read(api_server, workload), what="the other team's cluster is created")
            assert operator.stop() == 0
    finally:
        send("DELETE", CLUSTERS.path(team), {})  # other tests parse lists of all namespaces
    log = operator.log.read_text()
    assert f'"object": "{team}/watched"' in log
    assert "failed" not in log
