"""Creating KVSnapshots and waiting for their results."""

from kvoperator.model.consent import consent_for_snapshot
from kvoperator.model.names import ALLOW_SNAPSHOTS
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually


def request_snapshot(kubernetes: Kubernetes, name: str, *, cluster: str, target: JsonObject) -> None:
    live = kubernetes.find("kvcluster", cluster)
    if live is not None and (missing := consent_for_snapshot(live, {"target": target})):
        kubernetes.kubectl(
            "annotate", "--overwrite", f"kvcluster/{cluster}", f"{ALLOW_SNAPSHOTS}={missing.value}"
        )
    kubernetes.apply(
        {
            "apiVersion": "kvcluster.dev/v1beta1",
            "kind": "KVSnapshot",
            "metadata": {"name": name},
            "spec": {"clusterRef": {"name": cluster}, "target": target},
        }
    )


def finished_status(kubernetes: Kubernetes, name: str, timeout_s: float = 120) -> JsonObject:
    """Wait until a snapshot has succeeded or failed, and return its status."""

    def probe() -> JsonObject | None:
        status: JsonObject = kubernetes.get("kvsnapshot", name).get("status", {})
        return status if status.get("phase") in ("Succeeded", "Failed") else None

    return eventually(f"snapshot {name} is finished", probe, timeout_s)


def assert_no_job_pod_failed(kubernetes: Kubernetes) -> None:
    jobs = kubernetes.list("jobs")
    assert jobs
    assert not [job["metadata"]["name"] for job in jobs if job["status"].get("failed")]
