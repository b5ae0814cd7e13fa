"""A node of the production cluster fails, under clients in four languages that follow our guide.

Kubernetes takes its usual 50 s to notice, and one of its two name servers is on that node.
`make bench NAME=power` runs this file, which writes the clients' gaps to build/bench/lost_node.md.
"""

import statistics
import time
from collections import defaultdict
from contextlib import contextmanager

import pytest
from kvtest.compat.examples import runtime_folders
from kvtest.compat.probes import build_probes, python_probe
from kvtest.documents import ROOT
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, condition, eventually
from kvtest.e2e.probe_pods import ProbePods
from kvtest.e2e.production import install_production

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

STEP_S = 300


@pytest.fixture(scope="module")
def prod(release, bucket, faults, tmp_path_factory):
    with own_namespace("e2e-lost-node", bucket) as kubernetes:
        install_production(kubernetes, bucket, tmp_path_factory.mktemp("production"))
        yield Cluster(kubernetes=kubernetes, name="prod")


@pytest.fixture(scope="module")
def gaps_s():
    found = defaultdict(list)
    yield found
    lines = ["| clients | count | median, s | worst, s |", "|---|---|---|---|"]
    for name, gaps in found.items():
        lines.append(f"| {name} | {len(gaps)} | {statistics.median(gaps):.1f} | {max(gaps):.1f} |")
    (ROOT / "build/bench").mkdir(parents=True, exist_ok=True)
    (ROOT / "build/bench/lost_node.md").write_text("\n".join(lines) + "\n")


@pytest.fixture(scope="module")
def fail(prod, environment, faults, gaps_s, timeline, tmp_path_factory):
    """A context manager that applies a fault to a node. Its block begins when all clients work again."""
    folder = tmp_path_factory.mktemp("probes")
    commands = {"python": python_probe("python"), **build_probes(folder)}
    folder.chmod(0o755)

    @contextmanager
    def fail(node, fault, title):
        members = members_by_node(prod)
        victim, clients_node, third_node = members.pop(node), *members
        probes = ProbePods(prod, victim, commands)
        with (
            faults.usual_kubernetes(node, third_node),
            probes.running(environment.node_image, clients_node, "orders", [folder, *runtime_folders()]),
        ):
            begun_s = time.time()
            with fault(node):
                with timeline.step(f"{title}: out of the Service and the budget"):
                    eventually(f"{victim} is out", lambda: is_out(prod, victim), STEP_S)
                probes.wait_until_all_work()
                yield third_node
                probes.wait_until_all_work()
                for name, gaps in probes.gaps_s(begun_s).items():
                    print(f"{title}, {name}:", *(f"{gap:.1f}" for gap in gaps))
                    gaps_s[name] += gaps
                probes.assert_no_harm()
        prod.wait_settled(3, STEP_S)
        eventually(f"{victim} is back in the Service", lambda: victim in served_by(prod), STEP_S)

    return fail


def members_by_node(prod):
    return {pod["spec"]["nodeName"]: name for name, pod in prod.pods().items()}


def served_by(prod):
    slices = prod.kubernetes.list("endpointslices", "kubernetes.io/service-name=prod")
    endpoints = [endpoint for one in slices for endpoint in one["endpoints"] or ()]
    return {endpoint["targetRef"]["name"] for endpoint in endpoints if endpoint["conditions"]["ready"]}


def is_out(prod, pod):
    return not prod.kubernetes.get("pdb", "prod")["status"]["disruptionsAllowed"] and pod not in served_by(
        prod
    )


def operators_node(release, avoid=""):
    """Return the active operator's node, once that is not ``avoid``, and its standby is on another."""

    def arranged():
        pods = {name: release.kubernetes.get("pod", name) for name in release.operators()}
        is_ready = [condition(pod, "Ready").get("status") for pod in pods.values()] == ["True", "True"]
        if not (is_ready and release.is_led() and (holder := release.holder())):
            return None
        node, (standby,) = pods.pop(holder)["spec"]["nodeName"], pods.values()
        if node not in (avoid, standby["spec"]["nodeName"]):
            return node
        release.kubernetes.kubectl("delete", "pod", holder)
        return None

    return eventually("the operators are on two nodes", arranged, STEP_S)


@pytest.mark.parametrize("role", ["follower", "leader", "operator"])
def test_clients_recover_when_a_node_loses_power(prod, release, faults, fail, role):
    leader = prod.pods()[prod.resource()["status"]["leader"]["member"]]["spec"]["nodeName"]
    operator = operators_node(release, avoid=leader if role == "leader" else "")
    follower = min(members_by_node(prod).keys() - {leader, operator})
    node = {"follower": follower, "leader": leader, "operator": operator}[role]
    with fail(node, faults.power_off, f"the {role}'s power"):
        # This takes longer than a lease lasts.
        eventually(
            "Kubernetes finds the node lost",
            lambda: condition(prod.kubernetes.get("node", node), "Ready")["status"] != "True",
            STEP_S,
        )


def test_a_drain_keeps_the_quorum_when_the_operators_pod_network_breaks(prod, release, faults, fail):
    node, blind = operators_node(release), release.holder()
    with fail(node, faults.broken_pod_network, "the operator's pod network") as healthy_node:
        assert release.holder() not in ("", blind)
        member = f"--pod-selector=statefulset.kubernetes.io/pod-name={members_by_node(prod)[healthy_node]}"
        try:
            with pytest.raises(CommandFailedError, match="disruption budget"):
                prod.kubernetes.kubectl(
                    "drain", healthy_node, member, "--delete-emptydir-data", "--timeout=20s"
                )
        finally:
            prod.kubernetes.kubectl("uncordon", healthy_node)
