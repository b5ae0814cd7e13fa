"""The PodDisruptionBudget: how many members a node drain may stop at once."""

from kvoperator.manifests.metadata import Manifest, owned, stamped
from kvoperator.model import names
from kvoperator.model.observed import Role

__all__ = ["disruption_budget"]


def disruption_budget(cluster: str, namespace: str, uid: str, *, voters: int) -> Manifest:
    """Keep a quorum of ``voters`` running.

    The budget of a single member allows its eviction: it would otherwise block the drain forever.
    """
    return stamped(
        {
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": owned(cluster, namespace, uid),
            "spec": {
                "minAvailable": voters // 2 + 1 if voters > 1 else 0,
                "selector": {
                    "matchLabels": {
                        **names.selector_labels(cluster),
                        names.LABEL_ROLE: Role.VOTER.value,
                    }
                },
                # A pod that isn't ready adds nothing to the quorum, and may be the reason for the drain.
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
            },
        }
    )
