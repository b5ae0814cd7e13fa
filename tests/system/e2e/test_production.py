"""The manifest for production, with its guide's commands. Only the bucket is another."""

import json
import time
from collections.abc import Iterator
from importlib.resources import files

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.production import install_production

STEP_S = 300
MOUNT = "/etc/kvcluster/client"


@pytest.fixture(scope="module")
def prod(workload: Kubernetes, bucket, timeline, tmp_path_factory) -> Iterator[Cluster]:
    try:
        with timeline.step("production.yaml: Ready and backed up"):
            install_production(workload, bucket, tmp_path_factory.mktemp("production"))
        yield Cluster(kubernetes=workload, name="prod")
    finally:
        gone = ("delete", "--ignore-not-found", "--wait=false")
        workload.kubectl(*gone, "pods", "-l", "app=orders")
        workload.kubectl(*gone, "kvuser/orders", "kvcluster/prod")
        workload.kubectl(*gone, "pvc", "-l", "kvcluster.dev/cluster=prod")


def start_application(workload: Kubernetes, name: str, image: str, command: list[str]) -> None:
    pod = restricted_pod(name, image=image, command=command, node=None)
    pod["metadata"]["labels"] = {"app": "orders"}
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": MOUNT}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": "orders"}}]
    pod["spec"]["restartPolicy"] = "OnFailure"
    workload.apply(pod)


def test_the_manifest_serves_its_application_and_is_backed_up(
    prod: Cluster, workload: Kubernetes, environment
):
    command = ["kvctl", f"--dial-timeout={STEP_S}s", "put", "/orders/1", "paid"]
    start_application(workload, "orders", environment.node_image, command)
    eventually("it writes", lambda: workload.get("pod", "orders")["status"]["phase"] == "Succeeded", STEP_S)
    eventually(
        "the columns are as the checklist says",
        lambda: {"AllGood", "<30s"} <= set(workload.kubectl("get", "kvcluster", "prod").split()),
        STEP_S,
    )
    assert prod.condition("Redundant")["status"] == "True"
    assert prod.schemes("client") == {"https"}


def test_the_manifest_is_deleted_and_applied_again(prod: Cluster, workload: Kubernetes, timeline):
    live = prod.resource()
    workload.execute("prod-0", "kvctl", "put", "/orders/2", "kept")
    workload.kubectl("delete", "kvcluster/prod")
    with timeline.step("production.yaml: applied again, and serves"):
        workload.apply(
            {key: live[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": {"name": "prod"}}
        )
        eventually("it serves", lambda: prod.condition("Available").get("status") == "True", STEP_S)
    prod.wait_settled(3, STEP_S)
    assert prod.resource()["status"]["clusterID"] == live["status"]["clusterID"]
    assert workload.execute("prod-0", "kvctl", "get", "/orders/2").split() == ["/orders/2", "kept"]
    eventually(
        "its user is back",
        lambda: workload.get("kvuser", "orders")["status"]["conditions"][0]["status"] == "True",
        STEP_S,
    )


@pytest.mark.parametrize(
    "drains",
    [False, pytest.param(True, marks=[pytest.mark.nightly, pytest.mark.alone, pytest.mark.timeout(1200)])],
)
def test_a_member_without_its_peers_harms_no_client_and_is_healed(
    prod: Cluster, workload: Kubernetes, environment, faults, timeline, drains: bool
):
    python = files("kvtest.e2e").joinpath("steady_clients_program.py").read_text()
    start_application(workload, "python", environment.node_image, ["python", "-c", python, "6"])
    start_application(
        workload, "go", environment.tools_image, ["steady-clients", "6", f"https://{prod.endpoint}", MOUNT]
    )

    def working_clients():
        """Wait until each client has written, and has seen that in its watch."""
        since_s = time.time() + 1

        def totals():
            lines = {pod: workload.kubectl("logs", pod, "--tail=1") for pod in ("go", "python")}
            found = {pod: json.loads(line) if line.startswith("{") else {} for pod, line in lines.items()}
            return all(one.get("watched_s", 0) > since_s for one in found.values()) and found

        return eventually("all clients work", totals, STEP_S)

    def members():
        return {member["name"]: member for member in prod.resource()["status"]["members"]}

    working_clients()
    pods, sick_id = prod.pods(), members()["prod-0"]["id"]
    cut_s = time.time()
    faults.cut_pod(pods["prod-0"]["metadata"]["uid"], 2380)
    with timeline.step("a member is cut off: the status names it"):
        eventually(
            "the cause", lambda: "prod-0 can't serve" in members()["prod-0"].get("message", ""), STEP_S
        )
    with timeline.step("... the budget allows no eviction"):
        eventually("the budget", lambda: not workload.get("pdb", "prod")["status"]["disruptionsAllowed"], 60)
    with timeline.step("... all clients write and watch again"):
        working_clients()
    assert prod.pods()["prod-0"]["metadata"]["uid"] == pods["prod-0"]["metadata"]["uid"], "without a restart"
    if drains:
        node = pods["prod-1"]["spec"]["nodeName"]
        drain = (
            "drain",
            node,
            "--delete-emptydir-data",
            "--pod-selector=app!=orders,kvcluster.dev/cluster=prod",
        )
        try:
            with pytest.raises(CommandFailedError, match="disruption budget"):
                workload.kubectl(*drain, "--timeout=2s")
            workload.kubectl(*drain, timeout_s=300 + STEP_S)  # it goes on after the operator's restart
            assert "can't serve" in prod.resource()["status"]["restarts"]["prod-0"]["cause"]
            working_clients()
        finally:
            workload.kubectl("uncordon", node)
    else:
        assert "kubectl delete pod prod-0" in str(prod.resource()["status"]["advice"])
        workload.kubectl("delete", "pod", "prod-0", timeout_s=STEP_S)
    with timeline.step("... and it has a new pod"):
        prod.wait_settled(3, STEP_S)
    assert members()["prod-0"]["id"] == sick_id
    for language, totals in working_clients().items():
        print(
            f"{language}: the last failed call began {max(totals['failed_s'] - cut_s, 0):.0f} s after the cut"
        )
        assert not totals["lost_leases"]
