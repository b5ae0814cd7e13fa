"""What ``kubectl exec demo-0 -- kvctl status`` needs in a member's pod: the operator's credentials.

None of this is part of the spec's hash, so existing pods get it at their next restart.
"""

from typing import Final

from kvoperator.manifests.metadata import Manifest
from kvoperator.model import names
from kvoperator.model.transport import Transport

__all__ = ["DEFAULT_CONTAINER", "add_kvctl_access"]

DEFAULT_CONTAINER: Final = {"kubectl.kubernetes.io/default-container": names.CONTAINER}
"""Without this annotation, kubectl takes the first container, which may be an injected sidecar."""

# This name can't collide with a volume from `spec.podTemplate`, where the suffix -tls is rejected.
_VOLUME: Final = "kvctl-tls"
_FOLDER: Final = "/etc/kvcluster/client"


def add_kvctl_access(pod: Manifest, host: str, transport: Transport, login_secret: str) -> None:
    """Mount the certificate and the password where kvctl looks for them.

    Both are optional: a member must start without them, and authentication is turned on without a restart.
    """
    member = pod["containers"][0]
    client = transport.client
    sources = [_source(login_secret, "username", "password")]
    if client.serves_tls:
        sources.append(_source(client.operator_secret or client.secret, "ca.crt", "tls.crt", "tls.key"))
        # Connect by the pod's DNS name, because a user-provided certificate may not be valid for localhost.
        member["env"].append({"name": "KVCTL_ENDPOINTS", "value": f"https://{host}:{names.CLIENT_PORT}"})
    pod["volumes"].append({"name": _VOLUME, "projected": {"defaultMode": 0o440, "sources": sources}})
    member["volumeMounts"].append({"name": _VOLUME, "mountPath": _FOLDER, "readOnly": True})


def _source(secret: str | None, *keys: str) -> Manifest:
    return {
        "secret": {"name": secret, "optional": True, "items": [{"key": key, "path": key} for key in keys]}
    }
