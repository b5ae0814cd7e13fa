"""What Kubernetes' own tools expect of a healthy cluster."""

from kvtest.e2e.kubernetes import Kubernetes, eventually


def assert_kubernetes_agrees(kubernetes: Kubernetes, cluster: str, timeout_s: float = 90) -> None:
    """All pods count as updated, and the PodDisruptionBudget protects the quorum."""

    def problems() -> list[str]:
        resource = kubernetes.get("kvcluster", cluster)
        voters = resource["status"]["voters"]
        found = []
        budget = kubernetes.find("pdb", cluster) or {}
        status = budget.get("status", {})
        is_counted = budget and status.get("observedGeneration") == budget["metadata"]["generation"]
        spare = voters - (voters // 2 + 1) if voters > 1 else 1
        if not is_counted or status["expectedPods"] != voters or status["disruptionsAllowed"] > spare:
            found.append(f"the PodDisruptionBudget of {voters} voters has the status {status}")
        for workload in kubernetes.list("statefulsets", f"kvcluster.dev/cluster={cluster}"):
            status, metadata = workload["status"], workload["metadata"]
            updated, wanted = status.get("updatedReplicas", 0), workload["spec"]["replicas"]
            is_updated = status.get("observedGeneration") == metadata["generation"] and updated == wanted
            if not is_updated:
                found.append(f"StatefulSet {metadata['name']} has {updated} of {wanted} updated pods")
        return found

    last: list[str] = []

    def agrees() -> bool:
        last[:] = problems()
        return not last

    try:
        eventually(f"Kubernetes finds {cluster} healthy", agrees, timeout_s)
    except AssertionError as error:
        raise AssertionError(f"{error}: {'; '.join(last)}") from None
