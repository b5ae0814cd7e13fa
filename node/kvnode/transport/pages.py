"""The HTTP pages of etcd's peer port.  Patroni discovers a cluster with them, and people test the network."""

import json
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from kvnode.base.version import ETCD_VERSION

__all__ = ["answer_http"]


def answer_http(request: bytes, describe_cluster: Callable[[], bytes]) -> bytes:
    """Return the whole response to a GET or HEAD.

    It lacks etcd's header with the cluster's ID, so that an etcd which tries to join fails at once.
    """
    method, _, rest = request.partition(b" ")
    page = _page(rest.partition(b" ")[0].partition(b"?")[0], json.loads(describe_cluster()))
    status, kind, body = HTTPStatus.NOT_FOUND, "text/plain", "404 page not found\n"
    if page is not None:
        status, kind, body = HTTPStatus.OK, "application/json", json.dumps(page, separators=(",", ":"))
    head = f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}"
    return f"{head}\r\nConnection: close\r\n\r\n{'' if method == b'HEAD' else body}".encode()


def _page(path: bytes, cluster: dict[str, Any]) -> object:
    if path == b"/version":
        return {"etcdserver": ETCD_VERSION, "etcdcluster": cluster["version"], "storage": cluster["version"]}
    if path == b"/members":
        names = {
            "id": "id",
            "peerURLs": "peer_urls",
            "isLearner": "is_learner",
            "name": "name",
            "clientURLs": "client_urls",
        }
        return [
            {key: member[ours] for key, ours in names.items() if member[ours]}
            for member in cluster["members"]
        ]
    return None
