"""The PodDisruptionBudget: how many members a node drain may stop at once."""

from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash
from kvoperator.model import names
from kvoperator.model.observed import Role
from kvoperator.model.serving import SERVING

__all__ = ["disruption_budget"]


def disruption_budget(
    cluster: str, namespace: str, uid: str, *, voters: int, can_drain: bool = False
) -> Manifest:
    """Keep a quorum of ``voters`` running.

    The budget of a single member allows its eviction: it would otherwise block the drain forever.
    With ``can_drain``, a voter stops counting as soon as it leaves the client Service to be removed.
    """
    return with_applied_hash(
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
                        **({names.LABEL_SERVING: SERVING} if can_drain else {}),
                    }
                },
                # A pod that isn't ready adds nothing to the quorum, and may be the reason for the drain.
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
            },
        }
    )
