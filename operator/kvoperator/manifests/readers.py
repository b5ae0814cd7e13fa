"""The StatefulSet of the readers (non-voting members), derived from the voters' StatefulSet.

A reader can always copy its data from the voters, so it uses an ephemeral volume that is deleted with its
pod. It therefore never restarts on stale data from before a quorum recovery, and the operator doesn't have to
retain, resize or adopt its volume.
"""

from copy import deepcopy
from typing import Final

from kvoperator.manifests.metadata import Manifest, with_applied_hash
from kvoperator.manifests.workload import delayed_stop
from kvoperator.model import names
from kvoperator.model.readers import reader_labels, reader_selector, workload_name

__all__ = ["readers_stateful_set"]

_DRAIN_S: Final = 5
"""A stopping reader serves for this long, until every node has taken it out of the client Service."""


def readers_stateful_set(
    voters: Manifest, *, replicas: int, image: str, size: str, spec_hash: str
) -> Manifest:
    """Derive the readers' StatefulSet from ``voters``, the voters' StatefulSet.

    ``voters`` must belong to a bootstrapped cluster with no recovery in progress.
    """
    cluster = voters["metadata"]["name"]
    manifest = deepcopy(voters)
    spec = manifest["spec"]
    metadata, pod = spec["template"]["metadata"], spec["template"]["spec"]
    manifest["metadata"].update(name=workload_name(cluster), labels=reader_labels(cluster))
    spec.update(replicas=replicas, selector={"matchLabels": reader_selector(cluster)})
    metadata["labels"] |= reader_labels(cluster)
    metadata["annotations"][names.ANNOTATION_SPEC_HASH] = spec_hash

    del spec["persistentVolumeClaimRetentionPolicy"]
    (claim,) = spec.pop("volumeClaimTemplates")
    claim["spec"]["resources"] = {"requests": {"storage": size}}
    pod["volumes"].append({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim["spec"]}}})

    member = pod["containers"][0]
    flags = dict(arg.partition("=")[::2] for arg in member["args"])
    own_entry = f",$(POD_NAME)={flags['--initial-advertise-peer-urls']}"
    member["args"] = [
        arg + own_entry if arg.startswith("--initial-cluster=") else arg for arg in member["args"]
    ]
    member["image"] = image
    member["lifecycle"] = delayed_stop(_DRAIN_S)
    # The probe can be strict, because the member itself waits a few seconds before it reports lag.
    member["readinessProbe"].update(periodSeconds=1, failureThreshold=2)

    # Drop the rules that keep voters apart: with them, each reader would need a separate node.
    pod.pop("topologySpreadConstraints", None)
    anti_affinity_term = {
        "labelSelector": {"matchLabels": reader_selector(cluster)},
        "topologyKey": "kubernetes.io/hostname",
    }
    preferred = {
        "preferredDuringSchedulingIgnoredDuringExecution": [
            {"weight": 100, "podAffinityTerm": anti_affinity_term}
        ]
    }
    pod["affinity"] = {**pod.get("affinity", {}), "podAntiAffinity": preferred}
    return with_applied_hash(manifest)
