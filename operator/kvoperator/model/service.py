"""How clients reach the cluster: `spec.service`."""

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kvoperator.model import names
from kvoperator.model.reading import Reader, SpecError

__all__ = ["ServiceSpec", "read_service"]

_APP_PROTOCOL: Final = "tcp"
_PASSTHROUGH_FIELDS: Final = (
    "externalTrafficPolicy",
    "internalTrafficPolicy",
    "loadBalancerClass",
    "sessionAffinity",
    "trafficDistribution",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSpec:
    type: str = "ClusterIP"
    annotations: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    app_protocol: str = _APP_PROTOCOL
    node_port: int | None = None
    copied: Mapping[str, str | bool] = field(default_factory=dict)
    """Fields that go into the Service's spec as they are."""
    extra_names: tuple[str, ...] = ()
    """Host names and IP addresses for the members' certificate."""
    source_ranges: tuple[str, ...] = ()


def read_service(reader: Reader) -> ServiceSpec:
    copied: dict[str, str | bool] = {
        name: text for name in _PASSTHROUGH_FIELDS if (text := reader.text(name))
    }
    if reader.value("allocateLoadBalancerNodePorts") is not None:
        copied["allocateLoadBalancerNodePorts"] = reader.boolean("allocateLoadBalancerNodePorts", True)
    service = ServiceSpec(
        type=reader.choice("type", ("ClusterIP", "NodePort", "LoadBalancer"), "ClusterIP"),
        annotations=reader.text_map("annotations"),
        labels=reader.text_map("labels"),
        app_protocol=reader.text("appProtocol") or _APP_PROTOCOL,
        node_port=reader.optional_integer("nodePort"),
        copied=copied,
        extra_names=tuple(map(str, reader.values("extraNames"))),
        source_ranges=tuple(map(str, reader.values("loadBalancerSourceRanges"))),
    )
    reader.reject_unknown_fields()
    for key in service.annotations:
        if key.startswith(f"{names.GROUP}/"):
            raise SpecError(reader.path("annotations"), key, "a key outside the operator's own prefix")
    if service.source_ranges and service.type != "LoadBalancer":
        raise SpecError(reader.path("type"), service.type, "LoadBalancer if loadBalancerSourceRanges is set")
    for name in service.extra_names:
        try:
            if ":" in name:
                ipaddress.IPv6Address(name)
        except ValueError:
            raise SpecError(reader.path("extraNames"), name, "a host name or an IP address") from None
    for cidr in service.source_ranges:
        try:
            ipaddress.ip_network(cidr)
        except ValueError:
            path = reader.path("loadBalancerSourceRanges")
            raise SpecError(path, cidr, "a range without host bits, such as 10.0.0.0/8") from None
    return service
