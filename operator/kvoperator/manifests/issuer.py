"""The Certificates of cert-manager that fill the Secrets of a cluster with `tls.issuerRef`."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from kvnode.net.tls.names import address_of

from kvoperator.manifests.certificates import peer_names, server_names
from kvoperator.manifests.metadata import Manifest, owned
from kvoperator.model import names
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec

__all__ = ["API_VERSION", "certificates"]

API_VERSION: Final = "cert-manager.io/v1"
_MIN_DURATION_S: Final = 3600
"""The shortest duration that cert-manager accepts.

If the spec asks for less, the certificate gets this duration, but is still renewed after two thirds of the
requested lifetime.
"""


def certificates(spec: ClusterSpec, observed: Observed) -> list[Manifest]:
    """Empty for a cluster without an issuer."""
    tls = spec.tls
    if tls is None or tls.managed is None or tls.managed.issuer is None:
        return []
    issuer = asdict(tls.managed.issuer)
    lifetime_s = tls.managed.lifetime_s
    duration_s = max(lifetime_s, _MIN_DURATION_S)
    labels = names.common_labels(observed.name, "certificate")

    def certificate(secret: str, hosts: Sequence[str], **more: str) -> Manifest:
        lists = {
            "dnsNames": [host for host in hosts if address_of(host) is None],
            "ipAddresses": [host for host in hosts if address_of(host) is not None],
        }
        metadata = owned(observed.name, observed.namespace, observed.uid, name=secret, labels=labels)
        return {
            "apiVersion": API_VERSION,
            "kind": "Certificate",
            "metadata": spec.common_metadata.added_to(metadata),
            "spec": {
                "secretName": secret,
                "secretTemplate": spec.common_metadata.added_to({"labels": labels}),
                "issuerRef": issuer,
                "duration": _duration(duration_s),
                "renewBefore": _duration(duration_s - lifetime_s * 2 // 3),
                "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
                "usages": ["digital signature", "client auth", *(["server auth"] if hosts else [])],
                "revisionHistoryLimit": 1,
                **{key: values for key, values in lists.items() if values},
                **more,
            },
        }

    assert tls.peer_host_name is not None
    # Only the operator's certificate has a common name, because members treat the CN as a user name.
    return [
        certificate(tls.peer_secret, [*peer_names(observed), tls.peer_host_name]),
        certificate(tls.client_secret, server_names(spec, observed)),
        certificate(tls.operator_secret, [], commonName="root"),
    ]


def _duration(seconds: int) -> str:
    """Format a duration as Go does.

    cert-manager's webhook stores this form, so any other would look like drift.
    """
    hours = seconds // 3600
    minutes = seconds // 60 % 60
    return f"{hours}h" * bool(hours) + f"{minutes}m" * (seconds >= 60) + f"{seconds % 60}s"
