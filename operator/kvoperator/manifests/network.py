"""The members' NetworkPolicy, in its two forms. In both, only members may connect to the peer port.

A peer can write anything to the log. Without TLS, only the network keeps others away from this port.
"""

from collections.abc import Sequence
from typing import Final

from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash
from kvoperator.model import names
from kvoperator.model.network import AllowList
from kvoperator.model.readers import all_members_selector

__all__ = ["allow_list_policy", "mesh_rules", "network_policy", "operator_pods"]

_TUNNEL_PORTS: Final = (15008, 4143)
"""Istio's ambient mode and Linkerd carry connections to all ports of a pod through one of these."""
_PROBE_SOURCE: Final = "169.254.7.127/32"
"""The source address of the kubelet's probes in Istio's ambient mode.

Istio also has an IPv6 address for them, but some network plugins reject a whole policy that contains one.
"""


def mesh_rules(trusted: Sequence[Manifest], probe_port: int) -> list[Manifest]:
    """Ingress rules for meshes that tunnel connections. Istio's also rewrites the probes' source.

    A tunnel leads to every port of the pod, the peer port included. So clients are never ``trusted``.
    """
    return [_rule(trusted, *_TUNNEL_PORTS), _rule([{"ipBlock": {"cidr": _PROBE_SOURCE}}], probe_port)]


def network_policy(cluster: str, namespace: str, uid: str, *, has_readers: bool = False) -> Manifest:
    """A policy that restricts the peer port to members, and opens every other port to everyone.

    Opening only the client and metrics ports would break service meshes, which use ports of their own.
    NetworkPolicies are additive, so the ports are open even if the namespace has a default-deny policy.
    """
    others = [
        # List these ports separately too: some network plugins ignore endPort and allow only the first port.
        {"port": names.CLIENT_PORT, "protocol": "TCP"},
        {"port": names.METRICS_PORT, "protocol": "TCP"},
        {"port": 1, "endPort": names.PEER_PORT - 1, "protocol": "TCP"},
        {"port": names.PEER_PORT + 1, "endPort": 65535, "protocol": "TCP"},
        {"port": 1, "endPort": 65535, "protocol": "UDP"},
    ]
    return _policy(cluster, namespace, uid, has_readers, [{"ports": others}])


def allow_list_policy(
    cluster: str,
    namespace: str,
    uid: str,
    allowed: AllowList,
    operator_namespace: str,
    *,
    has_readers: bool = False,
) -> Manifest:
    """Admit only the allowed clients and scrapers, plus the members, the operator and its agents."""
    operator = operator_pods(operator_namespace)
    jobs = _pods({"app.kubernetes.io/name": names.SNAPSHOT_APP})
    members = _members(cluster, has_readers)
    rules = [_rule([members, operator, jobs, *allowed.clients], names.CLIENT_PORT)]
    if allowed.scrapers:  # a rule with an empty `from` would allow everyone
        rules.append(_rule(allowed.scrapers, names.METRICS_PORT))
    rules += mesh_rules([members, operator, jobs], names.METRICS_PORT)
    return _policy(cluster, namespace, uid, has_readers, rules)


def operator_pods(namespace: str) -> Manifest:
    where = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}
    return where | _pods({"app.kubernetes.io/name": "kvoperator"})


def _pods(labels: dict[str, str]) -> Manifest:
    return {"podSelector": {"matchLabels": labels}}


def _members(cluster: str, has_readers: bool) -> Manifest:
    return _pods(all_members_selector(cluster) if has_readers else names.selector_labels(cluster))


def _rule(sources: Sequence[object], *ports: int) -> Manifest:
    return {"from": list(sources), "ports": [{"port": port, "protocol": "TCP"} for port in ports]}


def _policy(cluster: str, namespace: str, uid: str, has_readers: bool, rules: list[Manifest]) -> Manifest:
    return with_applied_hash(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": owned(
                cluster, namespace, uid, name=names.headless_name(cluster), annotations=names.POLICIES_MARK
            ),
            "spec": {
                **_members(cluster, has_readers),
                "policyTypes": ["Ingress"],
                "ingress": [_rule([_members(cluster, has_readers)], names.PEER_PORT), *rules],
            },
        }
    )
