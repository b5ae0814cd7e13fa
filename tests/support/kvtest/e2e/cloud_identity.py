"""A webhook that gives pods the bucket's keys by their service account, as those of EKS and AKS do."""

import base64
import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from kvtest import pki
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.s3 import ACCESS_KEY, SECRET_KEY

__all__ = ["ACCOUNT", "bound_account"]

ACCOUNT = "kv-backups"
_KEYS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
_NO_KEYS = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:9"}
"""A pod with another account must not ask a cloud's metadata address."""


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        spec = request["object"]["spec"]
        variables = _KEYS if spec.get("serviceAccountName") == ACCOUNT else _NO_KEYS
        added = [{"name": name, "value": value} for name, value in variables.items()]
        patch = [
            {"op": "add", "path": f"/spec/{kind}/{number}/env", "value": [*container.get("env", ()), *added]}
            for kind in ("initContainers", "containers")
            for number, container in enumerate(spec.get(kind, ()))
        ]
        encoded = base64.b64encode(json.dumps(patch).encode()).decode()
        response = {"uid": request["uid"], "allowed": True, "patchType": "JSONPatch", "patch": encoded}
        body = json.dumps({**review, "response": response}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def bound_account(kubernetes: Kubernetes, address: str, folder: Path) -> Iterator[None]:
    """Within the block, new pods of the namespace that have `ACCOUNT` can use the bucket."""
    authority = pki.authority()
    issued = pki.issue("webhook", authority, pki.hosts(address))
    (folder / "webhook.pem").write_bytes(issued.pem + issued.key_pem())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "webhook.pem")
    name = f"identity.{kubernetes.namespace}.test"
    with ThreadingHTTPServer((address, 0), _Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        client = {
            "url": f"https://{address}:{server.server_port}/",
            "caBundle": base64.b64encode(authority.pem).decode(),
        }
        try:
            account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": ACCOUNT}}
            kubernetes.apply(account, _configuration(name, kubernetes.namespace, client))
            probe = json.dumps(restricted_pod("probe", image="none", command=None, node=None))
            dry_run = ("create", "--dry-run=server", "-o", "json", "-f", "-")
            eventually(
                "the webhook is asked", lambda: "AWS_" in kubernetes.kubectl(*dry_run, stdin=probe), 60
            )
            yield
        finally:
            kubernetes.kubectl("delete", "mutatingwebhookconfiguration", name, "--ignore-not-found")
            server.shutdown()


def _configuration(name: str, namespace: str, client: JsonObject) -> JsonObject:
    webhook = {
        "name": name,
        "clientConfig": client,
        "rules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
        ],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration"}
    return {**head, "metadata": {"name": name}, "webhooks": [webhook]}
