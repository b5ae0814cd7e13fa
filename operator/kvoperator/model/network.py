"""Who may connect to the members: what the spec asks for, and what the namespace's own policies say."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kvoperator.model import names
from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "AllowList",
    "NamespacePolicy",
    "as_stored",
    "member_labels",
    "policies_for",
    "read_allow_list",
    "selects",
    "summarized",
]


_Json = Mapping[str, Any]
_Labels = Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class AllowList:
    """Entries as in the ``from`` of a NetworkPolicy, except that an empty list means nobody."""

    clients: tuple[object, ...]
    scrapers: tuple[object, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespacePolicy:
    """Somebody else's NetworkPolicy that selects members."""

    name: str
    limits_ingress: bool
    limits_egress: bool
    selects_all: bool
    opens_peer_port: bool
    """The policy lets non-members connect to the peer port."""


def read_allow_list(reader: Reader) -> AllowList | None:
    """Read ``spec.networkPolicy``. Return None if it lists no clients."""
    if not reader.has("allowedClients"):
        if reader.has("allowedScrapers"):
            raise SpecError(reader.path("allowedClients"), None, "set if allowedScrapers is")
        return None
    if not reader.boolean("enabled", True):
        raise SpecError(reader.path("enabled"), False, "true if allowedClients is set")
    clients, scrapers = (
        tuple(map(as_stored, reader.values(name))) for name in ("allowedClients", "allowedScrapers")
    )
    return AllowList(clients=clients, scrapers=scrapers)


def as_stored(value: object) -> object:
    """Normalize a value as the API server does, by dropping empty lists and empty matchLabels.

    Otherwise the live policy would never equal the desired one, and the operator would keep reapplying it.
    """
    if isinstance(value, Mapping):
        return {
            key: as_stored(item)
            for key, item in value.items()
            if item != [] and (key, item) != ("matchLabels", {})
        }
    return [as_stored(item) for item in value] if isinstance(value, list) else value


def member_labels(cluster: str, replicas: int, added: _Labels) -> list[_Labels]:
    """Every label set that a member's pod can have, so that policies can be matched before pods exist."""
    return [
        {
            **added,
            **names.common_labels(cluster, "member"),
            names.LABEL_ROLE: role,
            "statefulset.kubernetes.io/pod-name": names.pod_name(cluster, ordinal),
            "apps.kubernetes.io/pod-index": str(ordinal),
        }
        for ordinal in range(replicas)
        for role in ("learner", "voter")
    ]


def policies_for(
    cluster: str, pods: Sequence[_Labels], policies: Iterable[_Json]
) -> tuple[NamespacePolicy, ...]:
    """The policies that select any of the pods, except the cluster's own."""
    matching = []
    for policy in policies:
        name = policy["metadata"]["name"]
        spec = policy.get("spec") or {}
        selector = spec.get("podSelector") or {}
        # A namespace may have the policies of a thousand other clusters, so skip those quickly.
        if _cluster_of(selector) not in (None, cluster) or _is_own(policy["metadata"], cluster):
            continue
        selected = [selects(selector, labels) for labels in pods]
        if any(selected):
            types = spec.get("policyTypes") or ["Ingress"]
            rules = spec.get("ingress", ()) if "Ingress" in types else ()
            matching.append(
                NamespacePolicy(
                    name=name,
                    limits_ingress="Ingress" in types,
                    limits_egress="Egress" in types,
                    selects_all=all(selected),
                    opens_peer_port=any(
                        _has_peer_port(rule) and _admits_non_members(rule, cluster) for rule in rules
                    ),
                )
            )
    return tuple(sorted(matching, key=lambda match: match.name))


def summarized(spec: _Json) -> _Json:
    """A short spec of a policy, from which `policies_for` concludes the same."""
    rules = filter(_has_peer_port, spec.get("ingress") or ())
    clusters = dict.fromkeys(_cluster_of_peer(peer) for rule in rules for peer in rule.get("from") or [{}])
    # Of any two, at least one isn't the cluster in question.
    peers = [
        {} if cluster is None else {"podSelector": {"matchLabels": {names.LABEL_CLUSTER: cluster}}}
        for cluster in list(clusters)[:2]
    ]
    return {
        **{key: spec[key] for key in ("podSelector", "policyTypes") if key in spec},
        "ingress": [{"from": peers}] if peers else [],
    }


def _is_own(metadata: _Json, cluster: str) -> bool:
    """Whether the operator made the policy. The user may have a policy with the same name."""
    return metadata["name"] == names.headless_name(cluster) and (
        any(owner.get("kind") == "KVCluster" for owner in metadata.get("ownerReferences") or ())
        or names.common_labels(cluster, "member").items() <= (metadata.get("labels") or {}).items()
    )


def _cluster_of(selector: _Json) -> str | None:
    labels: _Labels = selector.get("matchLabels") or {}
    return labels.get(names.LABEL_CLUSTER)


def selects(selector: _Json, labels: _Labels) -> bool:
    return (selector.get("matchLabels") or {}).items() <= labels.items() and all(
        _matches_expression(expression, labels.get(expression["key"]))
        for expression in selector.get("matchExpressions") or ()
    )


def _matches_expression(expression: _Json, value: str | None) -> bool:
    operator = expression["operator"]
    is_found = value in expression["values"] if operator in ("In", "NotIn") else value is not None
    return is_found == (operator in ("In", "Exists"))


def _has_peer_port(rule: _Json) -> bool:
    for entry in rule.get("ports") or [{}]:
        port = entry.get("port", "peer")  # without a port, all ports are allowed
        is_in_range = isinstance(port, int) and port <= names.PEER_PORT <= entry.get("endPort", port)
        if entry.get("protocol", "TCP") == "TCP" and (port == "peer" or is_in_range):
            return True
    return False


def _admits_non_members(rule: _Json, cluster: str) -> bool:
    return any(_cluster_of_peer(peer) != cluster for peer in rule.get("from") or [{}])


def _cluster_of_peer(peer: _Json) -> str | None:
    return _cluster_of(peer["podSelector"]) if peer.keys() == {"podSelector"} else None
