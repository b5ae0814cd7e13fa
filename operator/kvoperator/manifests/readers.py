"""The readers' StatefulSet. Its pods are the voters' pods with other labels and a volume that ends with them.

A reader has nothing that the voters lack. With a volume that never outlives its pod, no reader can start on
data from before a recovery, and there is nothing to keep, resize or adopt.
"""

from copy import deepcopy
from typing import Final

from kvoperator.manifests.metadata import Manifest, stamped
from kvoperator.manifests.workload import delayed_stop
from kvoperator.model import names
from kvoperator.model.readers import reader_labels, reader_selector, workload_name

__all__ = ["readers_stateful_set"]

_DRAIN_S: Final = 5
"""A stopping reader serves for this long, until every node has taken it out of the client Service."""


def readers_stateful_set(
    voters: Manifest, *, replicas: int, image: str, size: str, spec_hash: str
) -> Manifest:
    """``voters`` is the StatefulSet of a founded cluster, outside a recovery."""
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
    myself = f",$(POD_NAME)={flags['--initial-advertise-peer-urls']}"
    member["args"] = [arg + myself if arg.startswith("--initial-cluster=") else arg for arg in member["args"]]
    member["image"] = image
    member["lifecycle"] = delayed_stop(_DRAIN_S)
    # The member waits for some seconds itself before it reports a lag.
    member["readinessProbe"].update(periodSeconds=1, failureThreshold=2)

    # Rules that keep voters apart are not for readers: with them, a reader would need a node of its own.
    pod.pop("topologySpreadConstraints", None)
    apart = {
        "labelSelector": {"matchLabels": reader_selector(cluster)},
        "topologyKey": "kubernetes.io/hostname",
    }
    preferred = {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": apart}]
    }
    pod["affinity"] = {**pod.get("affinity", {}), "podAntiAffinity": preferred}
    return stamped(manifest)
