"""The ways in which an author applies the manifest of a KVCluster to a real API server."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from kubelab import layout
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.installed import RefusedError, call

__all__ = ["APPLIERS", "path_of"]

Manifest = dict[str, Any]
_FLUX = "kustomize-controller"


def path_of(cluster: Manifest) -> str:
    metadata = cluster["metadata"]
    return f"/apis/kvcluster.dev/v1beta1/namespaces/{metadata['namespace']}/kvclusters/{metadata['name']}"


def _kubectl(option: str, server: ApiServer, cluster: Manifest) -> None:
    call(server, "kubectl", "apply", option, "--filename=-", stdin=json.dumps(cluster))


def _helm(version: str, server: ApiServer, cluster: Manifest) -> None:
    chart, metadata = server.directory / "chart", cluster["metadata"]
    (chart / "templates").mkdir(parents=True, exist_ok=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: one, version: 1.0.0}")
    (chart / "templates/cluster.yaml").write_text(json.dumps(cluster))
    options = ("--install", "--take-ownership", "--namespace", metadata["namespace"])
    call(server, layout.packaged("helm", version) / "helm", "upgrade", metadata["name"], chart, *options)


def _flux(server: ApiServer, cluster: Manifest) -> None:
    """A Kustomization's requests: a dry run, the takeover of kubectl's fields, and a forced apply."""

    def patch(query: str, body: object, kind: str) -> None:
        path = f"{path_of(cluster)}?fieldManager={_FLUX}{query}"
        code, answer = server.request("PATCH", path, body, f"application/{kind}")
        if code >= 300:
            raise RefusedError(answer["message"])

    patch("&force=true&dryRun=All", cluster, "apply-patch+yaml")
    entries = server.request("GET", path_of(cluster))[1].get("metadata", {}).get("managedFields", [])
    names = ("kubectl", "before-first-apply", _FLUX)
    taken = [one for one in entries if one["manager"].startswith(names) and "subresource" not in one]
    if any(one["manager"] != _FLUX for one in taken):
        fields = _union([one["fieldsV1"] for one in taken])
        own = {**taken[0], "manager": _FLUX, "operation": "Apply", "fieldsV1": fields}
        entries = [*(one for one in entries if one not in taken), own]
        patch("", [{"op": "replace", "path": "/metadata/managedFields", "value": entries}], "json-patch+json")
    patch("&force=true", cluster, "apply-patch+yaml")


def _union(sets: list[Manifest]) -> Manifest:
    return {key: _union([one[key] for one in sets if key in one]) for key in set().union(*sets)}


APPLIERS: dict[str, Callable[[ApiServer, Manifest], None]] = {
    "kubectl": partial(_kubectl, "--server-side=false"),
    "server-side": partial(_kubectl, "--server-side"),
    **{f"helm-{version[0]}": partial(_helm, version) for version in layout.HELM_VERSIONS},
    "flux": _flux,
}
"""Each raises RefusedError if the apply fails."""
