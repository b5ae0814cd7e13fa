"""Flux's own controllers run the files of docs/guides/gitops.md, through the mistakes that teams make.

Only addresses, names and intervals differ from the guide, unless a test says otherwise.
"""

import base64
import json
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field

import pytest
import yaml
from kvoperator.model.status import from_timestamp
from kvtest.documents import ROOT
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.flux import CONTROLLERS, FLUX, Repository, is_ready, running_flux, serving_git
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, condition, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.production import plugin_in
from kvtest.e2e.release import Release
from kvtest.e2e.tutorial import image_values
from kvtest.e2e.writer import Writer, start_writer
from kvtest.helm import guide_blocks
from kvtest.operator.specs import OPEN
from kvtest.plugin import Plugin

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

STEP_S = 240
PLAIN = Cluster(kubernetes=Kubernetes(namespace="e2e-flux-prod"), name="prod")
CHARTED = Cluster(kubernetes=Kubernetes(namespace="e2e-flux-shop"), name="store-kvstore")
SHOP = CHARTED.kubernetes
RECOVERY_S = 75
"""The operator begins a recovery once the pods have had a minute to come back."""


def from_guide(number: int) -> list[JsonObject]:
    return list(yaml.safe_load_all(guide_blocks("gitops.md")[number]))


def ready(kubernetes: Kubernetes, kind: str, name: str) -> None:
    try:
        eventually(f"{kind} {name} is Ready", lambda: is_ready(kubernetes.find(kind, name)), STEP_S)
    except AssertionError as error:
        raise AssertionError(f"{error}: {(kubernetes.find(kind, name) or {}).get('status')}") from None


@dataclass
class Fleet:
    """The team's repository. Flux applies its folder ``flux``."""

    repository: Repository
    files: dict[str, list[JsonObject]] = field(default_factory=dict)

    def push(self) -> None:
        """Commit ``files``, and wait until Flux has applied its folder."""
        commit = self.repository.commit(self.files)

        def is_applied() -> bool:
            status = FLUX.get("kustomization", "flux-system").get("status", {})
            return str(status.get("lastAppliedRevision")).endswith(commit)

        eventually("Flux has applied the commit", is_applied, STEP_S)

    @property
    def release(self) -> JsonObject:
        return self.files["flux/shop.yaml"][1]["spec"]

    @property
    def requests(self) -> JsonObject:
        return self.files["stores/prod/store.yaml"][1]["metadata"]["annotations"]

    def upgrade(self) -> None:
        """Push, and wait until the HelmRelease has succeeded."""
        self.push()
        ready(SHOP, "helmrelease", "store")


@pytest.fixture(scope="module")
def fleet(release: Release, faults, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """Flux, which has installed the operator in place of the one that the other tests share."""
    if not all(map(shutil.which, CONTROLLERS)):
        pytest.skip("Flux is not built: tests/tools/kube/kube build flux")
    folder = tmp_path_factory.mktemp("flux")
    shutil.copytree(ROOT / "charts", folder / "kvcluster/charts")
    (patch,) = from_guide(3)[0]["patches"]
    flags = [step["value"] for step in yaml.safe_load(patch["patch"])]
    release.remove()
    with serving_git(folder) as url, running_flux(folder, flags):
        project, fleet = (Repository(folder / name, f"{url}/{name}") for name in ("kvcluster", "fleet"))
        project.commit({})
        source, operator = from_guide(0)
        source["spec"]["url"] = project.url
        operator["spec"]["values"] = image_values(release)
        team = Fleet(fleet, {"flux/operator.yaml": [source, operator]})
        fleet.commit(team.files)
        # What `flux bootstrap` creates.
        root = {"metadata": {"name": "flux-system"}}
        own_source = {"interval": "2s", "url": fleet.url, "ref": {"branch": "main"}}
        reference = {"kind": "GitRepository", "name": "flux-system"}
        own_folder = {"interval": "1m", "path": "./flux", "prune": True, "sourceRef": reference}
        FLUX.apply({**source, **root, "spec": own_source}, {**from_guide(2)[0], **root, "spec": own_folder})
        ready(FLUX, "helmrelease", "kvcluster")
        yield team
    FLUX.kubectl(
        "delete",
        "namespace",
        PLAIN.kubernetes.namespace,
        SHOP.namespace,
        "--ignore-not-found",
        timeout_s=STEP_S,
    )
    release.remove()
    release.install()
    release.take_crds_from("helm-controller")


@contextmanager
def cordoned(*nodes: str) -> Iterator[None]:
    """Without ``nodes``, all of them."""
    chosen = nodes or ("--selector=kubernetes.io/hostname",)
    FLUX.kubectl("cordon", *chosen)
    try:
        yield
    finally:
        FLUX.kubectl("uncordon", *chosen)


def node_of(cluster: Cluster, ordinal: int) -> str:
    return str(cluster.pods()[f"{cluster.name}-{ordinal}"]["spec"]["nodeName"])


def volumes(cluster: Cluster) -> set[str]:
    claims = (claim["metadata"] for claim in cluster.kubernetes.list("pvc"))
    return {claim["uid"] for claim in claims if "deletionTimestamp" not in claim}


def events(cluster: Cluster, reason: str, since_s: float) -> list[str]:
    found = (one for one in cluster.kubernetes.list("events") if one["reason"] == reason)
    return [one["message"] for one in found if from_timestamp(one["lastTimestamp"]) >= int(since_s)]


def wait_for_refusal(since_s: float) -> None:
    eventually("a request is refused", lambda: events(PLAIN, "RequestRefused", since_s), STEP_S)


def assert_revert_arrives(fleet: Fleet, cluster: Cluster, spec: JsonObject, timeline) -> None:
    """Commit an edit that no pod can start with, and revert it while Flux waits for it."""

    def has_edit() -> bool:
        return "no-such-node" in str(cluster.resource()["spec"])

    spec["podTemplate"] = {"spec": {"nodeSelector": {"pool": "no-such-node"}}}
    fleet.push()
    eventually(
        "the edit is stuck",
        lambda: has_edit() and "not scheduled" in cluster.condition("Ready")["message"],
        STEP_S,
    )
    del spec["podTemplate"]
    with timeline.step(f"Flux reverts an edit of {cluster.name}"):
        fleet.repository.commit(fleet.files)
        eventually("the revert has arrived", lambda: not has_edit(), 60)
    cluster.wait_settled(3, STEP_S)


# -- a cluster as a Kustomization --------------------------------------------------


@pytest.fixture(scope="module")
def prod_writer(fleet: Fleet, environment) -> Writer:
    """The writer knows neither TLS nor passwords, so the manifest is simpler than production.yaml."""
    namespace = PLAIN.kubernetes.namespace
    (kustomization,) = from_guide(2)
    kustomization["spec"] |= {
        "interval": "5s",
        "retryInterval": "2s",
        "targetNamespace": namespace,
    }
    spec = {"replicas": 3, "antiAffinity": "Required", "storage": {"size": "1Gi"}, **OPEN}
    cluster = {"kind": "KVCluster", "metadata": {"name": PLAIN.name, "annotations": {}}, "spec": spec}
    fleet.files["flux/prod.yaml"] = [kustomization]
    fleet.files["stores/prod/store.yaml"] = [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {"apiVersion": "kvcluster.dev/v1beta1", **cluster},
    ]
    fleet.push()
    ready(FLUX, "kustomization", "prod-store")
    return start_writer(PLAIN.kubernetes, image=environment.node_image, endpoint=PLAIN.endpoint, node=None)


@pytest.fixture
def prod(fleet: Fleet, prod_writer: Writer) -> Iterator[Writer]:
    """The writer of the Kustomization's cluster. It must lose nothing in any test."""
    prod_writer.assert_writes()
    yield prod_writer
    fleet.requests.clear()
    fleet.push()
    PLAIN.wait_settled(3, STEP_S)
    prod_writer.assert_writes()
    prod_writer.assert_nothing_lost()


@pytest.fixture
def kv(tmp_path) -> Plugin:
    return plugin_in(PLAIN.kubernetes, tmp_path)


def test_a_recovery_that_is_left_in_git_does_not_act_in_a_later_outage(
    fleet: Fleet, prod: Writer, monkeypatch
):
    before, first_node = volumes(PLAIN), node_of(PLAIN, 0)
    fleet.requests["kvcluster.dev/recover-from"] = "prod-0"
    # Flux applies the request again only after its health check has ended.
    monkeypatch.setitem(fleet.files["flux/prod.yaml"][0]["spec"], "timeout", "30s")
    since_s = time.time()
    fleet.push()
    wait_for_refusal(since_s)
    with cordoned():
        PLAIN.kubernetes.kubectl("delete", "pod", "prod-0")
        prod.assert_writes(more=50)  # which prod-0 lacks
        PLAIN.kubernetes.kubectl("delete", "pod", "prod-1", "prod-2")
        FLUX.kubectl("uncordon", first_node)
        due_s = time.time() + RECOVERY_S
        eventually(
            "the operator has answered the request in the outage",
            lambda: events(PLAIN, "RequestRefused", due_s) or volumes(PLAIN) != before,
            STEP_S,
        )
        assert volumes(PLAIN) == before


def replace_between_syncs(fleet: Fleet, kv: Plugin, member: str) -> str:
    """Run the plugin. Flux would overwrite an unanswered request, so it waits for the operator's answer."""
    spec = fleet.files["flux/prod.yaml"][0]["spec"]
    spec["suspend"] = True
    fleet.push()
    eventually(
        "Flux's last sync has ended",
        lambda: (
            condition(FLUX.get("kustomization", "prod-store"), "Reconciling").get("reason") != "Progressing"
        ),
        STEP_S,
    )
    with ThreadPoolExecutor() as pool:
        output = pool.submit(kv, "replace", member, "--yes")
        answers = lambda: PLAIN.resource()["metadata"]["annotations"]["kvcluster.dev/answered"]  # noqa: E731
        eventually("the request is answered", lambda: output.done() or f"{member}/" in answers(), STEP_S)
        spec["suspend"] = False
        fleet.push()
        return output.result()


def test_a_replacement_in_git_acts_once_even_in_a_new_kvcluster(fleet: Fleet, prod: Writer, kv: Plugin):
    first = volumes(PLAIN)
    fleet.requests["kvcluster.dev/replace-member"] = "prod-1"
    fleet.push()
    eventually("prod-1 has a new volume", lambda: volumes(PLAIN) - first, STEP_S)
    PLAIN.wait_settled(3, STEP_S)
    second = volumes(PLAIN)
    wait_for_refusal(time.time())
    assert volumes(PLAIN) == second

    assert "Replaced prod-1" in replace_between_syncs(fleet, kv, "prod-1")  # a person may still ask
    PLAIN.wait_settled(3, STEP_S)
    third = volumes(PLAIN)
    assert len(third - second) == 1

    PLAIN.kubernetes.kubectl("delete", "kvcluster", PLAIN.name)
    eventually("it is created again", lambda: PLAIN.kubernetes.find("kvcluster", PLAIN.name), STEP_S)
    PLAIN.wait_settled(3, STEP_S)
    wait_for_refusal(time.time())
    assert volumes(PLAIN) == third


def test_a_kustomization_reverts_a_bad_edit_within_a_minute(fleet: Fleet, prod: Writer, timeline):
    assert_revert_arrives(fleet, PLAIN, fleet.files["stores/prod/store.yaml"][1]["spec"], timeline)


def test_renaming_the_kustomization_deletes_nothing(fleet: Fleet, prod: Writer):
    pods, metadata = PLAIN.pod_uids(), fleet.files["flux/prod.yaml"][0]["metadata"]
    former = metadata["name"]
    metadata["name"] = "renamed"
    fleet.push()
    eventually("the old one is gone", lambda: not FLUX.find("kustomization", former), STEP_S)
    ready(FLUX, "kustomization", "renamed")
    assert PLAIN.pod_uids() == pods
    for kind, name in (("kvcluster", PLAIN.name), ("namespace", PLAIN.kubernetes.namespace)):
        annotations = PLAIN.kubernetes.get(kind, name)["metadata"]["annotations"]
        assert annotations["kustomize.toolkit.fluxcd.io/prune"] == "disabled"


def test_a_restart_by_the_plugin_happens_once(prod: Writer, kv: Plugin):
    def wait_for_flux() -> None:
        PLAIN.annotate("probe", "1")
        annotations = lambda: PLAIN.resource()["metadata"]["annotations"]  # noqa: E731
        eventually(
            "Flux has removed what kubectl set", lambda: "kvcluster.dev/probe" not in annotations(), STEP_S
        )

    since_s = time.time()
    assert "Restarted all members" in kv("restart", f"--timeout={STEP_S}s")
    wait_for_flux()
    token = PLAIN.resource()["metadata"]["annotations"]["kvcluster.dev/restartedAt"]
    # If kubectl had set the annotation, Flux would remove it.
    PLAIN.kubernetes.kubectl("annotate", "kvcluster", PLAIN.name, "kvcluster.dev/restartedAt-")
    wait_for_flux()
    PLAIN.wait_settled(3, STEP_S)
    assert token in PLAIN.resource()["metadata"]["annotations"]["kvcluster.dev/answered"]
    assert len(events(PLAIN, "PodDeleted", since_s)) == 3


# -- a cluster as a HelmRelease ----------------------------------------------------


@pytest.fixture(scope="module")
def installed(fleet: Fleet, environment) -> list[str]:
    """Install while no node takes pods. Return the uids that the KVCluster had before and afterwards."""
    namespace, release = from_guide(1)
    namespace["metadata"]["name"] = release["metadata"]["namespace"] = SHOP.namespace
    timeout, release["spec"]["timeout"] = release["spec"]["timeout"], "10s"
    release["spec"]["maxHistory"] = 0  # Helm then keeps all revisions
    release["spec"]["install"]["strategy"]["retryInterval"] = "2s"
    release["spec"]["upgrade"]["strategy"]["retryInterval"] = "2s"
    values = release["spec"]["values"]
    values["spec"] |= {"antiAffinity": "Required", "config": {"quota": "16Mi"}}
    fleet.files["flux/shop.yaml"] = [namespace, release]

    def has_failed() -> bool:
        return condition(SHOP.get("helmrelease", "store"), "Released").get("status") == "False"

    with cordoned():
        fleet.push()
        eventually("the first install has timed out", has_failed, STEP_S)
        first = CHARTED.resource()["metadata"]["uid"]
    fleet.release["timeout"] = timeout
    fleet.upgrade()
    start_application("orders", environment.node_image)
    assert kvctl("orders", "put", "/orders/first", "kept") == "OK"
    return [first, CHARTED.resource()["metadata"]["uid"]]


@pytest.fixture
def shop(fleet: Fleet, installed: list[str]) -> Iterator[JsonObject]:
    """The values of the HelmRelease. No upgrade may fail, unless Flux cancels it.

    Flux does that for a new commit, and at times without one.
    """
    before = len(outcomes())
    yield fleet.release["values"]
    assert not [text for text in outcomes()[before:] if "failed" in text and "canceled" not in text]
    assert kvctl("orders", "get", "/orders/first", "--print-value-only") == "kept"
    assert CHARTED.resource()["metadata"]["uid"] == installed[0]


def outcomes() -> list[str]:
    """What Helm says of each revision of the release."""
    history = json.loads(run(("helm", "history", "store", "-n", SHOP.namespace, "-ojson"), timeout_s=60))
    return [one["description"] for one in history]


def start_application(user: str, image: str) -> None:
    """Start a pod with a copy of the user's Secret, which it keeps when the user is removed."""
    data = SHOP.get("secret", f"{CHARTED.name}-{user}")["data"]
    pod = restricted_pod(
        user, image=image, command=["python", "-c", "import signal; signal.pause()"], node=None
    )
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": user}}]
    SHOP.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": user}, "data": data}, pod)


def kvctl(user: str, *arguments: str) -> str:
    return eventually(
        f"kvctl works for {user}", lambda: SHOP.execute(user, "kvctl", *arguments), STEP_S
    ).strip()


def refusal_for(user: str, script: str) -> str:
    try:
        SHOP.execute(user, "sh", "-ec", script, timeout_s=STEP_S)
    except CommandFailedError as error:
        return error.output
    return ""


def test_an_install_before_the_nodes_are_there_keeps_its_cluster(installed: list[str]):
    assert installed[0] == installed[1]
    CHARTED.wait_settled(3, STEP_S)


def test_a_release_reverts_a_bad_edit_within_a_minute(fleet: Fleet, shop: JsonObject, timeline, monkeypatch):
    monkeypatch.setitem(fleet.release, "upgrade", from_guide(1)[1]["spec"]["upgrade"])
    assert_revert_arrives(fleet, CHARTED, shop["spec"], timeline)
    ready(SHOP, "helmrelease", "store")


def test_an_edit_that_frees_a_full_store_succeeds(fleet: Fleet, shop: JsonObject):
    fill = "for n in $(seq 40); do head -c 1000000 /dev/urandom | kvctl put /orders/big/$n; done"
    assert "space exceeded" in refusal_for("orders", fill)
    eventually("OutOfSpace", lambda: CHARTED.condition("Degraded").get("reason") == "OutOfSpace", STEP_S)
    shop["spec"]["config"]["quota"] = "256Mi"
    fleet.upgrade()
    assert kvctl("orders", "put", "/orders/more", "fits") == "OK"
    CHARTED.wait_settled(3, STEP_S)


def test_a_removed_user_loses_its_access_even_while_a_member_is_down(
    fleet: Fleet, shop: JsonObject, environment
):
    shop["users"]["former"] = deepcopy(shop["users"]["orders"])
    fleet.upgrade()
    start_application("former", environment.node_image)
    assert kvctl("former", "put", "/orders/former", "1") == "OK"
    with cordoned(node_of(CHARTED, 2)):
        SHOP.kubectl("delete", "pod", f"{CHARTED.name}-2")
        eventually("Degraded", lambda: CHARTED.condition("Degraded").get("status") == "True", STEP_S)
        del shop["users"]["former"]
        fleet.push()
        write = "kvctl put /orders/former 2"
        refusal = eventually("the user is refused", lambda: refusal_for("former", write), 60)
        assert "permission denied" in refusal
        fleet.upgrade()
        assert SHOP.find("kvuser", f"{CHARTED.name}-former") is None
    CHARTED.wait_settled(3, STEP_S)


def test_a_secret_that_comes_late_is_waited_for(fleet: Fleet, shop: JsonObject):
    name = f"{CHARTED.name}-late"
    shop["users"]["late"] = {"passwordSecretRef": {"name": "late"}}
    fleet.push()
    eventually(
        "the user is broken",
        lambda: condition(SHOP.get("kvuser", name), "Ready").get("status") == "False",
        STEP_S,
    )
    assert not is_ready(SHOP.get("helmrelease", "store"))
    metadata = {"name": "late", "annotations": {"kvcluster.dev/allow-users": name}}
    password = base64.b64encode(b"a password that came late").decode()
    SHOP.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"password": password}})
    fleet.upgrade()
    assert condition(SHOP.get("kvuser", name), "Ready")["status"] == "True"


@pytest.mark.parametrize("state", ["paused", "hibernated"])
def test_a_release_with_users_can_rest(fleet: Fleet, shop: JsonObject, state: str):
    shop["spec"][state] = True
    fleet.upgrade()
    assert CHARTED.condition(state.title())["status"] == "True"
    # A user's Ready may be a moment behind the cluster's, so only a second upgrade is sure to meet it.
    user = f"{CHARTED.name}-orders"
    eventually("the user rests", lambda: condition(SHOP.get("kvuser", user), state.title()), STEP_S)
    shop["users"][state] = {}
    fleet.upgrade()
    del shop["spec"][state], shop["users"][state]
    fleet.upgrade()


def test_an_uninstall_keeps_the_cluster_and_its_users(fleet: Fleet, shop: JsonObject):
    pods, user = CHARTED.pod_uids(), SHOP.get("kvuser", f"{CHARTED.name}-orders")["metadata"]
    FLUX.patch("kustomization", "flux-system", {"spec": {"suspend": True}})
    SHOP.kubectl("delete", "helmrelease", "store", timeout_s=STEP_S)
    assert not SHOP.list("secrets", "owner=helm")
    assert kvctl("orders", "put", "/orders/later", "1") == "OK"
    FLUX.patch("kustomization", "flux-system", {"spec": {"suspend": False}})
    fleet.upgrade()
    assert (CHARTED.pod_uids(), SHOP.get("kvuser", user["name"])["metadata"]["uid"]) == (pods, user["uid"])
