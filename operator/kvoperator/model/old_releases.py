"""The rules for members, objects and operators of old releases.

The old names of spec fields are in `v1alpha1`. Where a parser only falls back to an old field, it says so.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from kvnode.status import ReasonCode

from kvoperator.model import names
from kvoperator.model.advice import Advice
from kvoperator.model.images import version_of
from kvoperator.model.observed import ChildKind, Observed

__all__ = [
    "advice_before_0_3",
    "can_wait_for_founder",
    "defaults_annotations",
    "find_reason",
    "has_new_defaults",
    "has_open_policy",
    "has_serving_labels",
    "is_format_refused",
    "is_lease_before_0_3",
    "is_version_0_1",
    "max_revision",
    "request_before_0_3",
]

_OLD_MESSAGE_PATTERNS: Final = {
    ReasonCode.COPIED_DATA: "--peer-domain",
    ReasonCode.LEVEL_DELAY: r"must first run for (?P<delay_s>[0-9.]+) s.*; try again in (?P<left_s>[0-9]+) s",
    ReasonCode.NOT_ADDED: "add this member to the cluster first",
    ReasonCode.OTHER_SOURCE: "the endpoints are wrong, or the source was restored",
}
_FORMAT_OF_0_1: Final = "format version"
_NEW_DEFAULTS: Final = "0.2.0"
_OLD_DEFAULTS: Final = "0.1.0"
"""The values of the annotation that says whose defaults a cluster has."""
_Json = Mapping[str, Any]


# Messages without reason codes


def find_reason(code: ReasonCode, message: str) -> dict[str, float] | None:
    """The numbers that come with this reason; None if the message has another reason."""
    numbers = code.numbers_in(message)
    if (
        numbers is None
        and code in _OLD_MESSAGE_PATTERNS
        and (match := re.search(_OLD_MESSAGE_PATTERNS[code], message))
    ):
        return {name: float(value) for name, value in match.groupdict().items()}
    return numbers


def is_format_refused(message: str) -> bool:
    """Whether a member of version 0.1.0 has exited because a later version wrote its data."""
    return _FORMAT_OF_0_1 in message


def advice_before_0_3(message: str) -> Advice:
    """What an operator without `status.advice` suggests in a condition's message."""
    if match := re.search(rf"{names.ANNOTATION_RECOVER_FROM}=([\w.-]*\d)", message):
        applied = re.findall(r"(\d+) on ([\w.-]*\d)", message.partition("Applied log entries: ")[2])
        return Advice(recoverFrom=match[1], appliedEntries={name: int(index) for index, name in applied})
    if match := re.search(rf"{names.ANNOTATION_ADOPT_VOLUMES}=(\S+)", message):
        return Advice(adoptVolumes=match[1], mayBeCopied=f"{names.ANNOTATION_DETACH_FROM}=" in message)
    return Advice()


def request_before_0_3(message: str) -> dict[str, str]:
    """Parse the refused annotation from an Event's message. Before 0.3.0, only the message named it."""
    name, _, value = message.partition(" ")[0].partition("=")
    return {name: value}


# What old members can do


def is_version_0_1(image: str) -> bool:
    return version_of(image).removeprefix("v").startswith("0.1.")


def max_revision(member_image: str, agent_image: str) -> int | None:
    """The highest revision that members before version 0.4.0 can list; None for later ones."""
    return (1 << 37) - 1 if _is_older(member_image, (0, 4), agent_image) else None


def can_wait_for_founder(member_image: str, agent_image: str) -> bool:
    """Whether members can start before the first member has bootstrapped the cluster (since 0.5.0)."""
    return not _is_older(member_image, (0, 5), agent_image)


def _is_older(member_image: str, version: tuple[int, int], agent_image: str) -> bool:
    """Whether the members' image is older than ``version``.

    The members may all be down, so this reads the image's tag instead of asking them. A tag that isn't a
    version, such as "dev", counts as old unless the agent's image has the same tag.
    """
    tag = version_of(member_image)
    match = re.match(r"v?(\d+)\.(\d+)", tag)
    return (int(match[1]), int(match[2])) < version if match else tag != version_of(agent_image)


# Objects that old operators have made


def defaults_annotations(is_new: bool, present: Mapping[str, str] | None = None) -> dict[str, str]:
    """The annotation that tells `has_new_defaults` which version's defaults apply.

    An old cluster needs none, unless ``present``, the object's current annotations, has a value to overwrite.
    """
    if is_new:
        return {names.ANNOTATION_DEFAULTS: _NEW_DEFAULTS}
    return {names.ANNOTATION_DEFAULTS: _OLD_DEFAULTS} if names.ANNOTATION_DEFAULTS in (present or {}) else {}


def has_new_defaults(cluster: _Json, stateful_set: _Json | None, pods_and_claims: Iterable[_Json]) -> bool:
    """Whether version 0.2.0 or later has created the cluster. Only then does it get that version's defaults.

    The operator annotates the pod template, the volume claims and the KVCluster. Any one of them is enough,
    so the answer stays the same if the status or some of the objects are lost.
    """
    children = [*pods_and_claims, *([stateful_set["spec"].get("template", {})] if stateful_set else [])]
    child_annotations = [_annotations(child) for child in children]
    if any(annotations.get(names.ANNOTATION_DEFAULTS) == _NEW_DEFAULTS for annotations in child_annotations):
        return True
    cluster_annotations = _annotations(cluster)
    namespace, _, cluster_id = cluster_annotations.get(names.ANNOTATION_IDENTITY, "").partition("/")
    has_id = bool((cluster.get("status") or {}).get("clusterID"))
    was_bootstrapped = has_id or namespace == cluster["metadata"]["namespace"]
    if not children and not was_bootstrapped:
        return True
    # Only the KVCluster's own annotation is left as evidence, and it can be wrong: a user may copy the
    # manifest of a new cluster and let it adopt an old cluster's volumes. So trust the annotation only if the
    # volumes have the cluster ID that the KVCluster records.
    ids_match = all(
        annotations.get(names.ANNOTATION_CLUSTER_ID, cluster_id) == cluster_id
        for annotations in child_annotations
    )
    return ids_match and cluster_annotations.get(names.ANNOTATION_DEFAULTS) == _NEW_DEFAULTS


def has_open_policy(observed: Observed) -> bool:
    """Whether version 0.1.0 gave the cluster a NetworkPolicy that is open to all.

    This uses annotations, because backups omit the status. Since 0.2.0, the operator always sets
    `ANNOTATION_RESPECT_POLICIES` with `ANNOTATION_IDENTITY`, so the identity alone means 0.1.0.
    """
    if observed.annotations.get(names.ANNOTATION_RESPECT_POLICIES) == "true":
        return False
    live = observed.children.get(ChildKind.NETWORK_POLICY)
    if live is None:
        # If the identity names another namespace, the manifest was copied from there. The cluster is then
        # new, and no client relies on an open policy.
        return observed.annotations.get(names.ANNOTATION_IDENTITY, "").startswith(f"{observed.namespace}/")
    return _annotations(live).get(names.ANNOTATION_RESPECT_POLICIES) is None


def has_serving_labels(observed: Observed) -> bool:
    """Whether all pods have the serving label, so the Service can select on it. Pods before 0.3.0 lack it."""
    return all(pod.serving is not None for pod in (*observed.pods, *observed.readers.pods.values()))


def is_lease_before_0_3(lease: _Json) -> bool:
    """Whether an operator before 0.3.0 created the Lease. Those versions didn't check `model.consent`."""
    return names.ANNOTATION_INSTALLED_VERSION not in _annotations(lease)


def _annotations(obj: _Json) -> Mapping[str, str]:
    return (obj.get("metadata") or {}).get("annotations") or {}
