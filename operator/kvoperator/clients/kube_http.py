"""The HTTP client of the Kubernetes API server.

Each request passes `clients.scope`, and each object in an answer passes `clients.intake`.
"""

import json
import random
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import aiohttp
from aiohttp.http import HttpProcessingError
from kubernetes.aio.client import ApiClient
from kubernetes.aio.config import ConfigException

from kvoperator.clients.intake import admit, whole
from kvoperator.clients.json_stream import CHUNK_BYTES, read_list, read_objects
from kvoperator.clients.kube import Labels, Listing, Manifest, ResourceType, Trim, resource_of, stem_of
from kvoperator.clients.login import Configuration
from kvoperator.clients.scope import check_read, check_write
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    KubeUnavailableError,
)
from kvoperator.model.names import FIELD_MANAGER

__all__ = ["KubeClient"]

_TIMEOUT_S: Final = 15.0
_CONNECTIONS: Final = 8
"""Connections for requests. asyncio keeps a buffer of 256 KiB for each."""
_PAGE: Final = 500
"""Objects in one answer to a list."""
_WATCH_S: Final = (300, 600)
"""The API server ends each watch after a random time in this range, so that its replicas share the load."""
_SILENCE_S: Final = 90.0
"""The operator ends a watch after this time without an event, because its connection may be dead. The API
server sends a bookmark every minute, except for a type of which it has seen no object."""


class KubeClient:
    """`WatchableApi` over the `kubernetes` package."""

    def __init__(self, configuration: Configuration) -> None:
        self._client = _new_api_client(configuration, _CONNECTIONS)
        # Each watch holds a connection, so this pool has no limit (0).
        self._watching_client = _new_api_client(configuration, 0)

    async def close(self) -> None:
        await self._client.close()
        await self._watching_client.close()

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        check_read(resource.kind, namespace)
        try:
            return whole(await self._call("GET", resource.path(namespace, name)))
        except KubeNotFoundError:
            return None

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        def trim(obj: Manifest) -> Manifest:
            return obj if not stem or stem_of(obj["metadata"]["name"]) == stem else {}

        items, _version = await self.list_all(resource, namespace, labels or {}, trim)
        return [whole(item) for item in items if item]

    async def list_all(
        self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
    ) -> Listing:
        check_read(resource.kind, namespace)
        # The API server leaves out the type of listed objects.
        kind = {"apiVersion": resource.api_version, "kind": resource.kind}
        path = resource.path(namespace)
        # A page of large objects takes long, so only a silence is a failure.
        timeout = aiohttp.ClientTimeout(total=None, connect=_TIMEOUT_S, sock_read=_TIMEOUT_S)
        items: list[Manifest] = []
        params = {"labelSelector": _selector(labels), "limit": str(_PAGE)}
        if resource.listed_fields:
            params["fieldSelector"] = resource.listed_fields
        while True:
            response = await self._send(self._client, "GET", path, params=params, timeout=timeout)
            with _body_of(response, f"GET {path}") as chunks:
                page = await read_list(chunks, lambda item: trim(admit({**kind, **item})))
            items += page["items"]
            params["continue"] = page["metadata"].get("continue") or ""
            if not params["continue"] or len(items) >= resource.max_listed:
                return items, int(page["metadata"]["resourceVersion"])

    async def watch(
        self, resource: ResourceType, namespace: str | None, labels: Labels, since: int
    ) -> AsyncIterator[Manifest]:
        check_read(resource.kind, namespace)
        path = resource.path(namespace)
        duration_s = random.randint(*_WATCH_S)
        started_s = time.monotonic()
        params = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "labelSelector": _selector(labels),
            "resourceVersion": str(since),
            "timeoutSeconds": str(duration_s),
        }
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=_TIMEOUT_S, sock_read=_SILENCE_S)
        response = await self._send(self._watching_client, "GET", path, params=params, timeout=timeout)
        with _body_of(response, f"WATCH {path}") as chunks:
            try:
                async for event in read_objects(chunks):
                    if event["type"] == "ERROR":
                        status = event["object"]
                        raise _error("WATCH", path, int(status.get("code") or 500), json.dumps(status))
                    yield {**event, "object": admit({"kind": resource.kind, **event["object"]})}
            except TimeoutError as error:
                raise KubeUnavailableError(f"WATCH {path}: no event in {_SILENCE_S} s", code=410) from error
        # An API server ends its watches early when it stops, and the next one may have a restored store.
        # With 410, the caller lists again. The margin is for the server's own timer, which ends a bit early.
        if time.monotonic() - started_s < 0.9 * duration_s:
            raise KubeUnavailableError(f"WATCH {path}: ended early", code=410)

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        metadata = dict(manifest["metadata"])
        if resource_version is not None:
            metadata["resourceVersion"] = resource_version
        path = _written_path(resource_of(manifest), metadata["namespace"], metadata["name"])
        return await self._call(
            "PATCH",
            path,
            {**manifest, "metadata": metadata},
            params={"fieldManager": FIELD_MANAGER, "force": "true"},
            content_type="application/apply-patch+yaml",
        )

    async def create(
        self, resource: ResourceType, namespace: str, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        return await self._call(
            "POST", _written_path(resource, namespace), manifest, params=_write_params(is_dry_run)
        )

    async def replace(
        self, resource: ResourceType, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        metadata = manifest["metadata"]
        path = _written_path(resource, metadata["namespace"], metadata["name"])
        return await self._call("PUT", path, manifest, params=_write_params(is_dry_run))

    async def patch(
        self,
        resource: ResourceType,
        namespace: str,
        name: str,
        patch: Manifest,
        *,
        uid: str | None = None,
        resource_version: str | None = None,
        subresource: str = "",
    ) -> Manifest:
        metadata = dict(patch.get("metadata") or {})
        if uid is not None:
            # The server refuses to change an object's uid, so sending the uid makes it a precondition.
            metadata["uid"] = uid
        if resource_version is not None:
            metadata["resourceVersion"] = resource_version
        body = {**patch, "metadata": metadata} if metadata else patch
        return await self._call(
            "PATCH",
            _written_path(resource, namespace, name, subresource),
            body,
            params={"fieldManager": FIELD_MANAGER},
            content_type="application/merge-patch+json",
        )

    async def delete(
        self,
        resource: ResourceType,
        namespace: str,
        name: str,
        *,
        uid: str,
        grace_s: int | None = None,
        keeps_dependents: bool = False,
    ) -> None:
        options: Manifest = {
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": {"uid": uid},
            "propagationPolicy": "Orphan" if keeps_dependents else "Background",
        }
        if grace_s is not None:
            options["gracePeriodSeconds"] = grace_s
        try:
            await self._call("DELETE", _written_path(resource, namespace, name), options)
        except KubeNotFoundError:
            return

    async def _call(
        self,
        method: str,
        path: str,
        body: Manifest | None = None,
        *,
        params: Mapping[str, str] | None = None,
        content_type: str = "application/json",
    ) -> Manifest:
        timeout = aiohttp.ClientTimeout(total=_TIMEOUT_S)
        response = await self._send(
            self._client, method, path, body, params=params, content_type=content_type, timeout=timeout
        )
        with _body_of(response, f"{method} {path}") as chunks:
            (answer,) = [obj async for obj in read_objects(chunks)]
        return admit(answer)

    async def _send(
        self,
        client: ApiClient,
        method: str,
        path: str,
        body: Manifest | None = None,
        *,
        params: Mapping[str, str] | None = None,
        content_type: str = "application/json",
        timeout: aiohttp.ClientTimeout,
    ) -> aiohttp.ClientResponse:
        """Return the response when its headers have arrived. Raise KubeError for an HTTP error status."""
        try:
            request = await client.param_serialize(
                method,
                path,
                query_params=list((params or {}).items()),
                header_params={"Accept": "application/json", "Content-Type": content_type},
                body=body,
                auth_settings=["BearerToken"],
            )
            answer = await client.call_api(*request, _request_timeout=timeout)
            response: aiohttp.ClientResponse = answer.response
            if response.status < 300:
                return response
            text = await response.text()
        except (aiohttp.ClientError, TimeoutError, OSError, ConfigException) as error:
            raise KubeUnavailableError(f"{method} {path}: {error!r}", code=0) from error
        raise _error(method, path, response.status, text)


@contextmanager
def _body_of(response: aiohttp.ClientResponse, request: str) -> Iterator[AsyncIterator[bytes]]:
    try:
        yield response.content.iter_chunked(CHUNK_BYTES)
    except (aiohttp.ClientError, HttpProcessingError, TimeoutError, OSError, ValueError) as error:
        raise KubeUnavailableError(f"{request}: {type(error).__name__}: {error}", code=0) from error
    finally:
        # After a complete answer, the connection is back in its pool already.  Otherwise don't wait for the
        # server to end TLS, because nothing would close the socket if the event loop ended meanwhile.
        if response.connection and response.connection.transport:
            response.connection.transport.abort()
        response.close()


def _written_path(
    resource: ResourceType, namespace: str, name: str | None = None, subresource: str = ""
) -> str:
    check_write(resource.kind, namespace)
    return resource.path(namespace, name, subresource)


def _new_api_client(configuration: Configuration, connections: int) -> ApiClient:
    configuration.connection_pool_maxsize = connections
    client = ApiClient(configuration)
    client.user_agent = FIELD_MANAGER
    return client


def _write_params(is_dry_run: bool) -> dict[str, str]:
    return {"fieldManager": FIELD_MANAGER} | ({"dryRun": "All"} if is_dry_run else {})


def _selector(labels: Labels) -> str:
    return ",".join(
        f"{key} in ({','.join(value)})" if isinstance(value, tuple) else f"{key}={value}"
        for key, value in sorted(labels.items())
    )


def _error(method: str, path: str, status: int, text: str) -> KubeError:
    try:
        answer = json.loads(text)
        message = str(answer.get("message") or text)
        details = answer.get("details") or {}
    except (ValueError, AttributeError):
        message = text
        details = {}
    message = f"{method} {path}: {status} {message[:500]}"
    # A 404 without a name means that the type isn't served, perhaps only for a moment. The object may exist.
    if status == 404 and details.get("name"):
        return KubeNotFoundError(message, code=status)
    if status == 409:
        return KubeConflictError(message, code=status)
    # The check of owner references needs some seconds to learn of a new CRD.
    if status in (400, 401, 403, 405, 413, 415, 422) and "cannot find RESTMapping" not in message:
        return KubeRefusedError(message, code=status)
    return KubeUnavailableError(message, code=status)
