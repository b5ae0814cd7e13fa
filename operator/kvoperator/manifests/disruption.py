"""The PodDisruptionBudget: how many members a node drain may stop at once."""

from collections.abc import Sequence

from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash
from kvoperator.model import names
from kvoperator.model.observed import Role
from kvoperator.model.serving import SERVING

__all__ = ["disruption_budget", "min_available"]


def min_available(voters: int) -> int:
    """A quorum. A single member gets 0, because it would otherwise block a node drain forever."""
    return voters // 2 + 1 if voters > 1 else 0


def disruption_budget(
    cluster: str,
    namespace: str,
    uid: str,
    *,
    voters: int,
    sick: Sequence[str] = (),
) -> Manifest:
    """A budget that keeps a quorum of ``voters`` running.

    It selects on the serving label, which the operator changes shortly before it removes a member. So a voter
    that is about to be removed doesn't count as available.

    The selector also excludes the ``sick`` pods by name. Kubernetes 1.34 doesn't count again when a pod
    loses a label, so it would allow an eviction for up to 30 s more. It does when the budget changes.
    """
    excluded = {"key": "statefulset.kubernetes.io/pod-name", "operator": "NotIn", "values": sorted(sick)}
    return with_applied_hash(
        {
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": owned(cluster, namespace, uid),
            "spec": {
                "minAvailable": min_available(voters),
                "selector": {
                    "matchLabels": {
                        **names.selector_labels(cluster),
                        names.LABEL_ROLE: Role.VOTER.value,
                        names.LABEL_SERVING: SERVING,
                    },
                    **({"matchExpressions": [excluded]} if sick else {}),
                },
                # A pod that isn't ready adds nothing to the quorum, and may be the reason for the drain.
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
            },
        }
    )
