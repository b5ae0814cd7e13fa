"""Reads objects from the API server of ``KUBECONFIG``, which is much cheaper than starting kubectl."""

import json
import os
import subprocess
from functools import cache
from typing import Any
from urllib.parse import urlencode

import urllib3
from kubernetes import client, config

__all__ = ["read"]

#: By each name of a kind: the path of its API group, its plural, and whether it has namespaces.
_kinds: dict[str, tuple[str, str, bool]] = {}


def read(namespace: str, kind: str, name: str = "", selector: str = "") -> dict[str, Any] | None:
    """Return what ``kubectl get --ignore-not-found`` would, or None to let kubectl try and explain."""
    if kind not in _kinds:
        _discover()
    if kind not in _kinds:
        return None
    group, plural, has_namespaces = _kinds[kind]
    path = "/".join(filter(None, (group, has_namespaces and f"namespaces/{namespace}", plural, name)))
    api = _api(os.environ.get("KUBECONFIG"))
    url = f"{api.configuration.host}/{path}?{urlencode({'labelSelector': selector})}"
    headers = {one["key"]: one["value"] for one in api.configuration.auth_settings().values()}
    try:
        answer = api.rest_client.pool_manager.request("GET", url, headers=headers, timeout=10, retries=False)
    except urllib3.exceptions.HTTPError:
        return None
    if answer.status != 200:
        return {} if answer.status == 404 and name else None
    found: dict[str, Any] = json.loads(answer.data)
    for one in [found] if name else found["items"]:
        one.update(apiVersion=found["apiVersion"], kind=found["kind"].removesuffix("List"))
        one["metadata"].pop("managedFields", None)
    return found


@cache
def _api(kubeconfig: str | None) -> Any:
    return config.new_client_from_config(kubeconfig, client_configuration=client.Configuration())


def _discover() -> None:
    listed = subprocess.run(
        ["kubectl", "api-resources", "--no-headers"], capture_output=True, text=True, check=False
    )
    for line in listed.stdout.splitlines():
        plural, *short, version, has_namespaces, kind = line.split()
        group = f"apis/{version}" if "/" in version else f"api/{version}"
        for name in (plural, kind.lower(), *",".join(short).split(",")):
            _kinds.setdefault(name, (group, plural, has_namespaces == "true"))
