"""The member pods' service account, which has no rights and no token."""

from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash

__all__ = ["service_account"]


def service_account(cluster: str, namespace: str, uid: str, name: str = "") -> Manifest:
    return with_applied_hash(
        {
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": owned(cluster, namespace, uid, name=name or cluster),
            "automountServiceAccountToken": False,
        }
    )
