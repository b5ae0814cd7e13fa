"""The two Services: one lets members find each other, the other one is for clients."""

from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash
from kvoperator.model import names
from kvoperator.model.names import LABEL_SERVING
from kvoperator.model.observed import Role
from kvoperator.model.readers import all_members_selector
from kvoperator.model.serving import CLOSED, SERVING
from kvoperator.model.spec import ClusterSpec

__all__ = ["client_service", "headless_service"]


def headless_service(
    cluster: str, namespace: str, uid: str, spec: ClusterSpec | None = None, *, has_readers: bool = False
) -> Manifest:
    """Gives every member pod its own DNS name."""
    return _service(
        owned(cluster, namespace, uid, name=names.headless_name(cluster)),
        {
            "clusterIP": "None",
            # A joining member becomes ready only after its peers can resolve its name.
            "publishNotReadyAddresses": True,
            "selector": all_members_selector(cluster) if has_readers else names.selector_labels(cluster),
            "ports": [
                _client_port(spec or ClusterSpec()),
                _port("peer", names.PEER_PORT),
                _port("metrics", names.METRICS_PORT),
            ],
        },
    )


def client_service(
    cluster: str,
    namespace: str,
    uid: str,
    spec: ClusterSpec | None = None,
    *,
    has_readers: bool = False,
    is_closed: bool = False,
) -> Manifest:
    """Selects the voters and the readers. Kubernetes keeps a node port that it has chosen.

    With readers, the selector also matches learners. Those get no traffic, because they are never ready. With
    ``is_closed``, the Service selects no pod.

    It also selects on the serving label, which the operator changes to take a pod out of the Service.
    """
    voters = {**names.selector_labels(cluster), names.LABEL_ROLE: Role.VOTER.value}
    selector = all_members_selector(cluster) if has_readers else voters
    selector[LABEL_SERVING] = CLOSED if is_closed else SERVING
    spec = spec or ClusterSpec()
    exposure: Manifest = {"type": spec.service.type}
    if spec.service.source_ranges:
        exposure["loadBalancerSourceRanges"] = list(spec.service.source_ranges)
    if spec.service.type != "ClusterIP" and spec.allow_list is not None:
        # Otherwise the NetworkPolicy would see a node's address in place of the client's.
        exposure["externalTrafficPolicy"] = "Local"
    port = _client_port(spec) | ({"nodePort": spec.service.node_port} if spec.service.node_port else {})
    metadata = owned(cluster, namespace, uid, annotations=dict(spec.service.annotations))
    metadata["labels"] = {**spec.service.labels, **metadata["labels"]}
    return _service(metadata, {**exposure, **spec.service.copied, "selector": selector, "ports": [port]})


def _client_port(spec: ClusterSpec) -> Manifest:
    """The client port, whose appProtocol defaults to `tcp`.

    This keeps a service mesh from retrying a write that failed with Unavailable but may have been applied.
    """
    return _port("client", names.CLIENT_PORT) | {"appProtocol": spec.service.app_protocol}


def _port(name: str, port: int) -> Manifest:
    return {"name": name, "port": port, "targetPort": name, "protocol": "TCP"}


def _service(metadata: Manifest, spec: Manifest) -> Manifest:
    spec = {"ipFamilyPolicy": "PreferDualStack", **spec}
    return with_applied_hash({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
