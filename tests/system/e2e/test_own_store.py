"""The API server of this Kubernetes uses three kvnode members as its store.

All calls of a user must succeed and its watch must miss nothing, even under load and when the leader is
killed. The last test checks the result of all others.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.parse import quote

import pytest
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.store import Store
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.witness import Witness
from kvtest.effort import IS_THOROUGH, effort

pytestmark = pytest.mark.alone

OWN = Kubernetes(namespace="own-store")
CONFIG_MAPS = "/api/v1/namespaces/own-store/configmaps"
SECRETS = "/api/v1/namespaces/own-store/secrets"
COUNT, PAGE = effort(5000), effort(500)
PODS = 20 if IS_THOROUGH else 10
READS = 5
#: Far more than any kind of object has here, even the events of all earlier tests.
QUOTA_BYTES = 32_000_000
FLOOD_BYTES = 900_000
ROLLOUT_TIMEOUT_S = 180
COMPACTION_TIMEOUT_S = 120


@pytest.fixture(scope="module")
def before(store: Store) -> Iterator[dict[str, object]]:
    """The processes and the restart counts of all containers before the first test."""
    OWN.kubectl("delete", "namespace", OWN.namespace, "--ignore-not-found", "--timeout=90s", timeout_s=100)
    OWN.kubectl("create", "namespace", OWN.namespace)
    yield {"processes": store.processes(), "restarts": restarts()}
    OWN.kubectl("delete", "namespace", OWN.namespace, "--wait=false")


@pytest.fixture(scope="module")
def witness(before: dict[str, object], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Witness]:
    with Witness(OWN, tmp_path_factory.mktemp("witness") / "watch.log") as witness:
        yield witness


@pytest.fixture(scope="module")
def old_page(witness: Witness) -> str:
    """The token for the second page of a list that started before all other tests."""
    OWN.apply(*(config_map(f"old-{number}") for number in range(2)))
    answer = raw(f"{CONFIG_MAPS}?limit=1")
    return str(answer["metadata"]["continue"])


@pytest.fixture(scope="module")
def old_revision(old_page: str) -> int:
    """A revision after that of ``old_page``. The API server compacts it while the other tests run."""
    for number in range(2, 4):
        OWN.apply(config_map(f"old-{number}"))
    return int(OWN.get("configmap", "old-3")["metadata"]["resourceVersion"])


def test_all_three_members_have_the_nodes_of_the_cluster(store: Store, witness: Witness, old_revision: int):
    nodes = OWN.list("nodes")
    conditions = [entry for node in nodes for entry in node["status"]["conditions"]]
    assert [entry["status"] for entry in conditions if entry["type"] == "Ready"] == ["True"] * 3
    assert store.counts("/registry/minions/") == [3, 3, 3]
    witness.assert_calls()


@pytest.fixture(scope="module")
def workloads(witness: Witness, tools_image: str, timeline: Timeline) -> None:
    """A Deployment and a StatefulSet."""
    with timeline.step(f"own store: Deployment of {PODS}, StatefulSet of 3 with volumes") as notes:
        OWN.apply(deployment(tools_image, generation=1), stateful_set(tools_image))
        wait_rolled_out("deployment/many", "statefulset/three")
        notes.append(witness.notes())
    witness.assert_calls()


def test_a_rolling_update_continues_when_the_leader_is_killed(
    store: Store, witness: Witness, workloads: None, tools_image: str, timeline: Timeline
):
    with timeline.step(f"own store: rolling update of {PODS}, leader killed meanwhile") as notes:
        OWN.apply(deployment(tools_image, generation=2))
        eventually("the update has started", lambda: updated() >= PODS // 6, 60)
        leader = store.leader()
        with witness.between_calls():
            store.kill(leader)
        witness.assert_calls()
        OWN.kubectl("rollout", "restart", "statefulset/three")
        store.start(leader)
        wait_rolled_out("deployment/many", "statefulset/three")
        notes.append(witness.notes())
    store.wait_settled()
    witness.assert_calls()


def test_thousands_of_objects_can_be_listed_and_streamed(store: Store, witness: Witness, timeline: Timeline):
    with timeline.step(f"own store: {COUNT} ConfigMaps created"), ThreadPoolExecutor(5) as pool:
        list(pool.map(create_page, range(0, COUNT, PAGE)))
    names = [f"item-{number:04}" for number in range(COUNT)]
    assert store.counts(f"/registry/configmaps/{OWN.namespace}/item-") == [COUNT] * 3

    with timeline.step("... listed in pages"):
        pages = list(listed_pages())
    assert [item["metadata"]["name"] for page in pages for item in page["items"] if is_item(item)] == names
    assert len({page["metadata"]["resourceVersion"] for page in pages}) == 1, (
        "all pages must have the same version"
    )

    with timeline.step("... streamed"):
        *events, bookmark = watched_up_to_a_bookmark(
            f"{CONFIG_MAPS}?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan"
            "&allowWatchBookmarks=true"
        )
    assert bookmark["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}
    initial = [event["object"] for event in events]
    assert sorted(item["metadata"]["name"] for item in initial if is_item(item)) == names
    witness.assert_calls()


def test_a_quota_stops_a_flood_of_config_maps_and_nothing_else(
    store: Store, witness: Witness, tools_image: str, timeline: Timeline
):
    prefix = "/registry/configmaps/"
    with timeline.step("own store: ConfigMaps created until a quota refuses them"):
        with store.quota("/registry/*/", f"--max-bytes={QUOTA_BYTES}"), flood() as refusal:
            assert f'quota exceeded: prefix "{prefix}"' in refusal
            assert f"its limit is {QUOTA_BYTES}" in refusal
            top = store.top()
            assert (top["growth"][0]["name"], top["quotas"][0]["prefix"]) == (prefix, prefix)

            OWN.apply(deployment(tools_image, generation=1, name="beside", replicas=1))
            wait_rolled_out("deployment/beside")
        witness.assert_calls()


def test_a_quiet_watch_gets_bookmarks(witness: Witness):
    """Without writes to a resource, its cache learns the revision of the store only from progress reports."""
    begun = int(raw(SECRETS)["metadata"]["resourceVersion"])
    witness.assert_calls()
    written = int(OWN.get("configmap", "counter")["metadata"]["resourceVersion"])
    assert written > begun
    assert int(raw(SECRETS)["metadata"]["resourceVersion"]) >= written
    # The API server sends one every minute, and another in the last 2 s of a watch, unless it is too busy.
    path = f"{SECRETS}?watch=true&allowWatchBookmarks=true&timeoutSeconds=4&resourceVersion={begun}"
    events = eventually("a watch gets an event", lambda: OWN.kubectl("get", "--raw", path), 60)
    bookmark = json.loads(events.splitlines()[0])
    assert bookmark["type"] == "BOOKMARK"
    assert int(bookmark["object"]["metadata"]["resourceVersion"]) >= written


def test_the_cache_answers_consistent_reads(witness: Witness):
    """This needs progress reports on request. After a kill or on a busy machine, some may come too late."""

    def answers_all() -> bool:
        answered, left = consistent_reads()
        for _ in range(READS):
            OWN.kubectl("annotate", "namespace", OWN.namespace, f"written={time.time()}", "--overwrite")
            raw(SECRETS)
        answered_now, left_now = consistent_reads()
        return answered_now >= answered + READS and left_now == left

    eventually(f"the cache answers {READS} reads in a row, each after a write", answers_all, 90)


def test_the_api_server_compacts_all_members(
    store: Store, witness: Witness, old_page: str, old_revision: int, timeline: Timeline
):
    with timeline.step("own store: the API server compacts old revisions"):
        eventually(
            "the API server compacts",
            lambda: store.compacted_revision() >= old_revision,
            COMPACTION_TIMEOUT_S,
        )
        eventually("all members have compacted", lambda: store.has_compacted(old_revision - 1), 30)
        # The API server's cache serves the page until it has heard of the compaction.
        eventually("the old page has expired", lambda: has_expired(old_page), COMPACTION_TIMEOUT_S)
    witness.assert_calls()


def test_no_process_restarted_and_no_event_was_lost(
    store: Store, witness: Witness, before: dict[str, object], timeline: Timeline
):
    with timeline.step("own store: compared with the start") as notes:
        witness.end()
        witness.assert_saw_everything()
        notes.append(witness.notes())
    assert witness.failures == []
    assert store.processes() == before["processes"]
    assert {name: count for name, count in restarts().items() if name in before["restarts"]} == before[
        "restarts"
    ]
    assert set(restarts(OWN.namespace).values()) == {0}
    store.wait_equal()


def config_map(name: str) -> JsonObject:
    metadata = {"name": name, "namespace": OWN.namespace}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"payload": name * 20}}


def is_item(config_map: JsonObject) -> bool:
    return bool(config_map["metadata"]["name"].startswith("item-"))


def create_page(first: int) -> None:
    items = [config_map(f"item-{number:04}") for number in range(first, first + PAGE)]
    bundle = {"apiVersion": "v1", "kind": "List", "items": items}
    OWN.kubectl("create", "-f", "-", stdin=json.dumps(bundle), timeout_s=240)


@contextmanager
def flood() -> Iterator[str]:
    """Create large ConfigMaps, and yield kubectl's refusal. Then delete them; one has a finalizer."""

    def create(numbers: range) -> None:
        items = [config_map(f"flood-{number}") | {"data": {"x": "x" * FLOOD_BYTES}} for number in numbers]
        for number, item in zip(numbers, items, strict=True):
            item["metadata"] |= {
                "labels": {"app": "flood"},
                "finalizers": [] if number else ["example.org/hold"],
            }
        OWN.kubectl("create", "-f", "-", stdin="\n".join(map(json.dumps, items)), timeout_s=240)

    try:
        with pytest.raises(CommandFailedError) as refusal:
            create(range(QUOTA_BYTES // FLOOD_BYTES + 1))
        yield refusal.value.output
        OWN.kubectl("delete", "configmap", "flood-0", "--wait=false")
        assert "deletionTimestamp" in OWN.get("configmap", "flood-0")["metadata"]
    finally:
        OWN.patch("configmap", "flood-0", {"metadata": {"finalizers": None}})
        OWN.kubectl("delete", "--raw", f"{CONFIG_MAPS}?labelSelector=app%3Dflood", timeout_s=240)
    assert OWN.list("configmaps", "app=flood") == []


def deployment(image: str, *, generation: int, name: str = "many", replicas: int = PODS) -> JsonObject:
    template = pod_template(name, image)
    template["spec"]["containers"][0]["env"] = [{"name": "GENERATION", "value": str(generation)}]
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def stateful_set(image: str) -> JsonObject:
    template = pod_template("three", image)
    template["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    claim = {
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    }
    spec = {
        "replicas": 3,
        "serviceName": "three",
        "selector": {"matchLabels": {"app": "three"}},
        "template": template,
        "volumeClaimTemplates": [claim],
    }
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "three"}, "spec": spec}


def pod_template(app: str, image: str) -> JsonObject:
    spec = restricted_pod(app, image=image, command=None, node=None)["spec"]
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def wait_rolled_out(*names: str) -> None:
    for name in names:
        timeout = f"--timeout={ROLLOUT_TIMEOUT_S}s"
        OWN.kubectl("rollout", "status", name, timeout, timeout_s=ROLLOUT_TIMEOUT_S + 10)


def updated() -> int:
    """Return how many pods of the updated Deployment are available."""
    newest = max(
        OWN.list("replicasets", "app=many"),
        key=lambda found: int(found["metadata"]["annotations"]["deployment.kubernetes.io/revision"]),
    )
    revision = newest["metadata"]["annotations"]["deployment.kubernetes.io/revision"]
    return int(newest["status"].get("availableReplicas", 0)) if revision == "2" else 0


def raw(path: str) -> JsonObject:
    parsed: JsonObject = json.loads(OWN.kubectl("get", "--raw", path))
    return parsed


def has_expired(token: str) -> bool:
    try:
        raw(f"{CONFIG_MAPS}?limit=1&continue={quote(token)}")
    except CommandFailedError as error:
        return "too old" in str(error)
    return False


def listed_pages() -> Iterator[JsonObject]:
    token = ""
    while True:
        page = raw(f"{CONFIG_MAPS}?limit={PAGE}&continue={quote(token)}")
        yield page
        token = page["metadata"].get("continue", "")
        if not token:
            return


def watched_up_to_a_bookmark(path: str) -> list[JsonObject]:
    """Return the events of a watch up to its first bookmark."""
    events: list[JsonObject] = []
    with subprocess.Popen(("kubectl", "get", "--raw", path), stdout=subprocess.PIPE) as kubectl:
        assert kubectl.stdout is not None
        for line in kubectl.stdout:
            events.append(json.loads(line))
            if events[-1]["type"] == "BOOKMARK":
                break
        kubectl.kill()
    assert events[-1]["type"] == "BOOKMARK"
    return events


def restarts(namespace: str = "") -> dict[str, int]:
    """Return how often the containers of each pod have been restarted, in one namespace or in all.

    Pods that earlier tests have deleted, or that have finished, may disappear at any time. They are left out.
    """
    where = ("--namespace", namespace) if namespace else ("--all-namespaces",)
    pods = json.loads(OWN.kubectl("get", "pods", "-o", "json", *where))["items"]
    return {
        pod["metadata"]["uid"]: sum(
            each["restartCount"] for each in pod["status"].get("containerStatuses", [])
        )
        for pod in pods
        if namespace or ("deletionTimestamp" not in pod["metadata"] and pod["status"]["phase"] == "Running")
    }


def consistent_reads() -> tuple[int, int]:
    """Return how many reads the cache of the API server answered, and how many went to the store.

    A read goes to the store if the cache does not learn in time that it is up to date.
    """
    name = "apiserver_watch_cache_consistent_read_total{"
    counters = [
        line for line in OWN.kubectl("get", "--raw", "/metrics").splitlines() if line.startswith(name)
    ]
    answered, left = (
        sum(int(float(line.split()[-1])) for line in counters if f'fallback="{is_left}"' in line)
        for is_left in ("false", "true")
    )
    return answered, left
