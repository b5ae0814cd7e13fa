"""Objects of a small shop, to be written through a real API server."""

import base64
import json
from pathlib import Path
from typing import Any

__all__ = ["SAMPLES", "recorded"]

_LABELS = {"app": "checkout"}
_POD = {
    "containers": [
        {
            "name": "checkout",
            "image": "shop/checkout:2.4.1",
            "ports": [{"name": "http", "containerPort": 8080}],
            "envFrom": [{"secretRef": {"name": "database"}}],
            "resources": {"requests": {"cpu": "250m", "memory": "128Mi"}},
            "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
            "securityContext": {"runAsUser": 0, "privileged": False},
        }
    ],
    "volumes": [{"name": "settings", "configMap": {"name": "checkout"}}, {"name": "cache", "emptyDir": {}}],
}
_CORE = "/api/v1/namespaces/shop"

#: For each key in the store: where to post the object, and the object without its name.
SAMPLES: dict[str, tuple[str, dict[str, Any]]] = {
    "/registry/namespaces/shop": ("/api/v1/namespaces", {}),
    "/registry/pods/shop/checkout-0": (f"{_CORE}/pods", {"metadata": {"labels": _LABELS}, "spec": _POD}),
    "/registry/pods/shop/checkout-1": (f"{_CORE}/pods", {"metadata": {"labels": _LABELS}, "spec": _POD}),
    "/registry/secrets/shop/database": (f"{_CORE}/secrets", {"stringData": {"password": "only-a-sample"}}),
    "/registry/configmaps/shop/checkout": (
        f"{_CORE}/configmaps",
        {"data": {"rules": "one\ntwo\n", "none": ""}},
    ),
    "/registry/services/specs/shop/checkout": (
        f"{_CORE}/services",
        {"spec": {"selector": _LABELS, "ports": [{"port": 80, "targetPort": 8080}]}},
    ),
    "/registry/deployments/shop/checkout": (
        "/apis/apps/v1/namespaces/shop/deployments",
        {
            "spec": {
                "replicas": 0,
                "selector": {"matchLabels": _LABELS},
                "template": {"metadata": {"labels": _LABELS}, "spec": _POD},
            }
        },
    ),
    "/registry/leases/shop/checkout": (
        "/apis/coordination.k8s.io/v1/namespaces/shop/leases",
        {"spec": {"holderIdentity": "checkout-0", "renewTime": "2026-12-01T10:00:00.123456Z"}},
    ),
}


def recorded() -> dict[str, bytes]:
    """Return the values that a kube-apiserver 1.34 has stored for the samples."""
    values = json.loads(Path(__file__).with_suffix(".json").read_text())
    return {key: base64.b64decode(value) for key, value in values.items()}
