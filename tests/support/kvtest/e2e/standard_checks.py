"""What Kubernetes' own tools expect of a healthy cluster."""

import os

from kvtest.e2e.kubernetes import Kubernetes, eventually

_OPERATORS = Kubernetes(namespace="kvcluster-system"), "app.kubernetes.io/name=kvoperator"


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
            if not is_updated and _runs_present_operator():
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


def _runs_present_operator() -> bool:
    """Operators up to 0.8.0 don't label pods as updated."""
    namespace, selector = _OPERATORS
    images = {pod["spec"]["containers"][0]["image"] for pod in namespace.list("pods", selector)}
    return images == {os.environ["E2E_OPERATOR_IMAGE"]}
