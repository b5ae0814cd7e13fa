"""The operator's real client, with a simulated API server in place of its connections."""

import asyncio
import contextvars
import json
import re
import time
from typing import NamedTuple

from kvoperator.clients import kube as client
from kvoperator.clients.kube_http import KubeClient
from kvoperator.errors import KubeNotFoundError
from yarl import URL

_PATH = re.compile(
    r"/(?:api|apis/[^/]+)/[^/]+(?:/namespaces/(?P<namespace>[^/]+)(?=/))?"
    r"/(?P<plural>[^/]+)(?:/(?P<name>[^/]+))?(?:/(?P<part>status))?/?"
)
_PLACEHOLDER = re.compile(r'"@(deep|wide) (\d+)@"')


def deep(levels):
    """Stands for nested lists, which Python itself can neither copy nor encode."""
    return f"@deep {levels}@"


def wide(count):
    """A placeholder for a list of ``count`` empty objects."""
    return f"@wide {count}@"


def _expanded(match):
    count = int(match[2])
    return "[" * count + "]" * count if match[1] == "deep" else f"[{','.join(['{}'] * count)}]"


def encoded(value):
    """The JSON that the API server sends for a value with placeholders."""
    return _PLACEHOLDER.sub(_expanded, json.dumps(value))


class Request(NamedTuple):
    method: str
    namespace: str | None
    plural: str


class _Response:
    connection = None

    def __init__(self, objects):
        self._body = "".join(encoded(one) + "\n" for one in objects).encode()
        self.content = self

    async def iter_chunked(self, size):
        for start in range(0, len(self._body), size):
            yield self._body[start : start + size]

    def close(self):
        pass


class Wire(KubeClient):
    def __init__(self, server):
        self._client = self._watching_client = None
        self._server = server
        server._answer = lambda resource, obj: {"kind": resource.kind, **obj}  # the client admits it
        self.requests = []
        """Where each request has led, after the HTTP library has resolved its path."""
        self.server_s = 0.0
        """The CPU time of the simulated server."""

    async def _send(self, _client, method, path, body=None, *, params=None, content_type="", timeout):
        place = _PATH.fullmatch(URL(f"http://127.0.0.1{path}").raw_path)
        assert place, f"{method} {path} names no object"
        self.requests.append(Request(method, place["namespace"], place["plural"]))
        began_s = time.thread_time()
        try:
            answer = self._answer(method, place, body, params or {}, content_type)
            # The server knows nothing of the client's scope.
            return _Response(await asyncio.create_task(answer, context=contextvars.Context()))
        finally:
            self.server_s += time.thread_time() - began_s

    async def _answer(self, method, place, body, params, content_type):
        server, namespace, name = self._server, place["namespace"], place["name"]
        resource = next(one for one in client._BY_KIND.values() if one.plural == place["plural"])
        name = name and URL(f"/{name}", encoded=True).name
        labels = _labels(params.get("labelSelector", ""))
        is_dry_run = "dryRun" in params
        if "watch" in params:
            return [
                one async for one in server.watch(resource, namespace, labels, int(params["resourceVersion"]))
            ]
        if method == "GET" and name is None:
            items, version = await server.list_all(resource, namespace, labels)
            return [{"items": items, "metadata": {"resourceVersion": str(version)}}]
        if method == "GET":
            if found := await server.get(resource, namespace or "", name):
                return [found]
            raise KubeNotFoundError(f"{name} not found", code=404)
        body = json.loads(json.dumps(body))
        if method == "POST":
            return [await server.create(resource, namespace, body, is_dry_run=is_dry_run)]
        if method == "PUT":
            return [await server.replace(resource, body, is_dry_run=is_dry_run)]
        if method == "DELETE":
            await server.delete(
                resource,
                namespace,
                name,
                uid=body["preconditions"]["uid"],
                grace_s=body.get("gracePeriodSeconds"),
                keeps_dependents=body["propagationPolicy"] == "Orphan",
            )
            return [{"kind": "Status"}]
        metadata = body.get("metadata", {})
        version = metadata.pop("resourceVersion", None)
        if "apply" in content_type:
            return [await server.apply(body, resource_version=version)]
        options = {"uid": metadata.pop("uid", None), "subresource": place["part"] or ""}
        return [await server.patch(resource, namespace, name, body, resource_version=version, **options)]


def _labels(selector):
    terms = re.findall(r"([^,= ]+)(?:=([^,]*)| in \(([^)]*)\))", selector)
    return {key: tuple(values.split(",")) if values else value for key, value, values in terms}
