"""End-to-end tests with the released operator, the cluster ``demo``, and a process that writes all the time.

The tests of a process share a namespace and ``demo``. When one fails, the rest of its file is skipped,
because ``demo`` may be in a bad state. ``tests/system/e2e/run`` prepares the cluster and the environment.

The tests mostly wait, so `make e2e` runs three processes, which share the operator. A test that disturbs the
operator, a node or the API server must be marked ``alone``.
"""

import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import pytest
from kvtest.e2e.backup_uses import BackupUses
from kvtest.e2e.cluster import TOOLS_POD, Cluster
from kvtest.e2e.diagnostics import describe
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.release import Release, build_image
from kvtest.e2e.s3 import running_s3
from kvtest.e2e.sharing import Sharing
from kvtest.e2e.store import Store
from kvtest.e2e.timeline import Step, Timeline
from kvtest.e2e.tutorial import install_operator
from kvtest.e2e.watched import watching
from kvtest.e2e.writer import Writer, start_writer
from kvtest.operator.pod_states import SIMULATED_STATES, states_of
from kvtest.released.checkouts import RELEASES, unpack
from xdist.workermanage import WorkerController

OPERATOR = Kubernetes(namespace="kvcluster-system")
WORKLOAD = Kubernetes(namespace=f"e2e-{os.environ.get('PYTEST_XDIST_WORKER', 'main')}")
CI_GROUPS = (
    "tutorial storage members operators namespaced own_store,"
    "bad_input causes mistakes rollouts snapshot_pods snapshots users"
)
GROUPS = [group.split() for group in os.environ.get("E2E_GROUPS", CI_GROUPS).split(",")]
"""The files that one process runs, in their order. A further process runs all others, by name."""
STEP_TIMEOUT_S = 600
SAFE_NODE = "node-1"
"""In the lab, the node of the writer and of etcdctl. The tests do not stop it."""

_SHARING = pytest.StashKey[Sharing]()
_TIMELINE = Timeline()
_failed_files: dict[Path, str] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The settings from ``tests/system/e2e/run``. The last three are None outside the lab."""

    node_image: str
    operator_image: str
    tools_image: str
    lab: str | None
    host_address: str | None
    lab_store: str | None

    @property
    def safe_node(self) -> str | None:
        return SAFE_NODE if self.lab else None


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "alone: waits until the other processes have run their tests")


@pytest.hookimpl(tryfirst=True)  # before xdist reads the groups
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=_place)
    for item in items:
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(STEP_TIMEOUT_S))
        item.add_marker(pytest.mark.xdist_group(str(_place(item)[0])))
    if folder := os.environ.get("E2E_RUN_DIR"):
        config.stash[_SHARING] = Sharing(Path(folder))


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before the test's time limit begins
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    if item.get_closest_marker("alone") and item.path not in _failed_files and _SHARING in item.config.stash:
        item.config.stash[_SHARING].wait_until_alone()
    return (yield)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if _SHARING in session.config.stash:
        session.config.stash[_SHARING].leave()
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["steps"] = [asdict(step) for step in _TIMELINE.steps]


def pytest_testnodedown(node: WorkerController) -> None:
    _TIMELINE.steps += [Step(**step) for step in getattr(node, "workeroutput", {}).pop("steps", ())]


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.path in _failed_files:
        pytest.skip(f"an earlier test failed: {_failed_files[item.path]}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
    report = yield
    if report.failed and call.when != "teardown":
        _failed_files[item.path] = item.name
        report.sections.append(("the cluster", describe(operator=OPERATOR, workload=WORKLOAD)))
        if "E2E_LAB" in os.environ:
            report.sections.append(("under the cluster", Store(os.environ["E2E_LAB"]).log_tails()))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.section("time of each step")
    for line in _TIMELINE.lines():
        terminalreporter.write_line(line)


@pytest.fixture(scope="session")
def timeline() -> Timeline:
    return _TIMELINE


@pytest.fixture(scope="session")
def environment() -> Environment:
    names = ("E2E_NODE_IMAGE", "E2E_OPERATOR_IMAGE", "E2E_TOOLS_IMAGE", "E2E_RUN_DIR")
    missing = [name for name in names if name not in os.environ]
    if missing:
        pytest.fail(f"{', '.join(missing)} not set; start the tests with tests/system/e2e/run")
    return Environment(
        node_image=os.environ[names[0]],
        operator_image=os.environ[names[1]],
        tools_image=os.environ[names[2]],
        lab=os.environ.get("E2E_LAB"),
        host_address=os.environ.get("E2E_HOST_ADDRESS"),
        lab_store=os.environ.get("E2E_STORE") if "E2E_LAB" in os.environ else None,
    )


@pytest.fixture(scope="session")
def store(environment: Environment) -> Store:
    """The store of the API server, if it is kvnode."""
    if environment.lab is None or environment.lab_store != "kvnode":
        pytest.skip("the store of the API server is not kvnode")
    return Store(environment.lab)


@pytest.fixture(scope="session")
def tools_image(environment: Environment) -> str:
    return environment.tools_image


@pytest.fixture(scope="session")
def release(
    environment: Environment,
    timeline: Timeline,
    pytestconfig: pytest.Config,
    tmp_path_factory: pytest.TempPathFactory,
) -> Release:
    """Remove the remains of earlier runs and install the operator with helm."""
    release = Release(
        kubernetes=OPERATOR, operator_image=environment.operator_image, node_image=environment.node_image
    )

    def install() -> None:
        if environment.lab:
            _delete_test_namespaces()
        release.remove()
        _create_namespace(OPERATOR.namespace)
        with timeline.step("helm install, two operators ready"):
            install_operator(release, tmp_path_factory.mktemp("install"))

    pytestconfig.stash[_SHARING].once(install)
    WORKLOAD.kubectl("delete", "namespace", WORKLOAD.namespace, "--ignore-not-found", timeout_s=200)
    _create_namespace(WORKLOAD.namespace)
    return release


@pytest.fixture
def released(
    request: pytest.FixtureRequest, release: Release, environment: Environment, tmp_path: Path
) -> Iterator[Release]:
    """The last release, or the one that the parameter names, to install in place of the present operator."""
    if environment.lab is None:
        pytest.skip("only the lab can build the released images")
    source = unpack(getattr(request, "param", RELEASES[-1]), tmp_path)
    node, operator = (build_image(environment.lab, source, target) for target in ("node", "operator"))
    release.remove()
    yield replace(release, node_image=node, operator_image=operator, chart=source / "charts/kvcluster")
    release.remove()
    release.install()


@pytest.fixture(scope="session")
def workload(release: Release) -> Kubernetes:
    """The namespace of the clusters."""
    return WORKLOAD


@pytest.fixture(scope="session")
def demo(release: Release, environment: Environment, timeline: Timeline) -> Cluster:
    """The cluster of the quick start, created with the shortest manifest."""
    cluster = Cluster(kubernetes=WORKLOAD, name="demo")
    with timeline.step("KVCluster demo, 3 replicas, Available"):
        cluster.create(replicas=3, storage={"size": "1Gi"})
        cluster.wait_available(180)
    with timeline.step("... and all 3 members voting"):
        cluster.wait_settled(3, 180)
    if not os.environ.get("KVNODE_PURE"):  # the build only warns if the compiler fails
        assert "Compiled: yes" in WORKLOAD.execute("demo-0", "kvnode", "--version").splitlines()
        assert "Compiled: no" in WORKLOAD.execute("demo-0", "env", "KVNODE_PURE=1", "kvnode", "--version")
    return cluster


@pytest.fixture(scope="module")
def settled(demo: Cluster) -> Cluster:
    """``demo`` with three members, whatever the previous file left."""
    demo.scale(3)
    demo.wait_settled(3, 180)
    return demo


@pytest.fixture(scope="session")
def tools(release: Release, environment: Environment) -> None:
    """A pod with etcdctl."""
    pod = restricted_pod(TOOLS_POD, image=environment.tools_image, command=None, node=environment.safe_node)
    WORKLOAD.apply(pod)
    WORKLOAD.kubectl("wait", f"pod/{TOOLS_POD}", "--for=condition=Ready", "--timeout=60s", timeout_s=70)


@pytest.fixture(scope="session")
def writer(demo: Cluster, tools: None, environment: Environment) -> Writer:
    return start_writer(
        WORKLOAD, image=environment.node_image, endpoint=demo.endpoint, node=environment.safe_node
    )


@pytest.fixture(scope="session")
def faults(environment: Environment) -> Faults:
    if environment.lab is None:
        pytest.skip("only the lab can stop nodes and kill the processes of a pod")
    return Faults(environment.lab)


@pytest.fixture
def backup_uses(
    workload: Kubernetes, faults: Faults, timeline: Timeline, environment: Environment, tmp_path: Path
) -> BackupUses:
    return BackupUses(workload, faults, timeline, tmp_path, environment.node_image)


@pytest.fixture(scope="session", autouse=True)
def only_simulated_states(environment: Environment) -> Iterator[None]:
    """Fail if Kubernetes reports a state that the operator's simulation never shows."""
    unknown = {}

    def note(obj: JsonObject) -> None:
        metadata = obj["metadata"]
        if any(label.startswith("kvcluster.dev/") for label in metadata.get("labels", ())):
            unknown.update(dict.fromkeys(set(states_of(obj)) - SIMULATED_STATES, metadata["name"]))

    with watching("/api/v1/pods", note), watching("/api/v1/persistentvolumeclaims", note):
        yield
    assert not unknown, "add these states to kvtest.operator.lifecycle and to SIMULATED_STATES"


@pytest.fixture(scope="session")
def firewall() -> None:
    if not os.environ.get("E2E_FIREWALL"):
        pytest.skip("NetworkPolicies are enforced only with E2E_FIREWALL=1")


@pytest.fixture(scope="session")
def safe_node(environment: Environment) -> str:
    return SAFE_NODE


@pytest.fixture(scope="session")
def bucket(environment: Environment, tmp_path_factory: pytest.TempPathFactory) -> Iterator[JsonObject]:
    """A bucket of a local S3 server, as the target of a snapshot."""
    if environment.host_address is None:
        pytest.skip("pods can't reach a server of the test on this cluster")
    with running_s3(environment.host_address, tmp_path_factory.mktemp("s3") / "server.log") as server:
        server.create_bucket("backups")
        WORKLOAD.apply(server.credentials("bucket-credentials"))
        yield {
            "bucket": "backups",
            "prefix": "demo/",
            "endpoint": server.url,
            "region": server.region,
            "credentialsSecretName": "bucket-credentials",
            "addressingStyle": "Path",
        }


def _place(item: pytest.Item) -> tuple[int, int]:
    """The number of a test's group, and the position of its file there."""
    subject = item.path.stem.removeprefix("test_")
    places = ((number, group.index(subject)) for number, group in enumerate(GROUPS) if subject in group)
    return next(places, (len(GROUPS), 0))


def _delete_test_namespaces() -> None:
    """In a lab that was kept, the clusters of the last run would take CPU time."""
    names = (namespace["metadata"]["name"] for namespace in WORKLOAD.list("namespaces"))
    if old := [name for name in names if name.startswith("e2e-")]:
        WORKLOAD.kubectl("delete", "namespace", *old, "--ignore-not-found", "--wait=false")


def _create_namespace(name: str) -> None:
    """Create a namespace that accepts only pods of the restricted standard."""
    WORKLOAD.apply(
        {
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}},
        }
    )
    eventually("pods can be made", lambda: Kubernetes(namespace=name).find("serviceaccount", "default"), 60)
