"""Runs `application_program` in a pod, and makes the users and the standby that it needs."""

import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.s3 import S3Server

POD = "application"
SECURED = {"storage": {"size": "1Gi"}, "tls": {"managed": True}, "auth": {"managed": True}}


@dataclass(frozen=True, slots=True)
class Application:
    kubernetes: Kubernetes
    image: str
    endpoint: str = ""
    """Without one, it uses the Secret of the KVUser ``user``."""
    user: str = "shop"

    def start(self, prefix: str = "") -> None:
        """It writes below ``prefix``, by default below the user's name."""
        self.stop()
        command = ["python", "-c", Path(__file__).with_name("application_program.py").read_text()]
        pod = restricted_pod(POD, image=self.image, command=command, node=None)
        (container,) = pod["spec"]["containers"]
        if self.endpoint:
            container |= {
                "args": [self.endpoint],
                "env": [{"name": "KVCTL_ENDPOINTS", "value": self.endpoint}],
            }
        else:
            container["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
            pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": self.user}}]
            container["env"] = [{"name": "APPLICATION", "value": prefix.strip("/") or self.user}]
            pod["metadata"]["labels"] = {"app": self.user}
        self.kubernetes.apply(pod)
        eventually("the application has written", lambda: self._progress().get("written"), 180)

    def stop(self) -> None:
        self.kubernetes.kubectl("delete", "pod", POD, "--ignore-not-found")

    def kvctl(self, *arguments: str) -> str:
        return self.kubernetes.execute(POD, "kvctl", "--command-timeout=20s", *arguments)

    def restarts(self) -> int:
        return self.kubernetes.get("pod", POD)["status"]["containerStatuses"][0]["restartCount"]

    def check(self, notes: list[str]) -> JsonObject:
        """Assert that it still writes and has lost nothing. Print the resources, and return its progress."""
        before = self._progress().get("written", 0)
        eventually("the application goes on", lambda: self._progress().get("written", 0) > before + 10, 180)
        found = self._progress()
        start = found["prefix"]
        keys = set(self.kvctl("get", start, "--prefix", "--keys-only").split())
        lost = sum(f"{start}{number}" not in keys for number in range(found["written"]))
        notes.append(f"{lost} of {found['written']} writes lost, {found['failed']} failed so far")
        print(self.kubernetes.kubectl("get", "kvclusters,kvusers"), notes[-1], found, sep="\n")
        assert not lost
        return found

    def _progress(self) -> JsonObject:
        lines = self.kubernetes.kubectl("logs", POD, "--tail=20").splitlines()
        return json.loads(next((one for one in reversed(lines) if one.startswith("{")), "{}"))


def create_user(cluster: Cluster, name: str) -> str:
    """Return NAME:PASSWORD."""
    kubernetes = cluster.kubernetes
    spec = {
        "clusterRef": {"name": cluster.name},
        "permissions": [{"prefix": "/shop/", "access": "ReadWrite"}],
    }
    kubernetes.apply(
        {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": name}, "spec": spec}
    )
    kubernetes.kubectl("wait", f"kvuser/{name}", "--for=condition=Ready", "--timeout=180s", timeout_s=190)
    return base64.b64decode(kubernetes.get("secret", name)["data"]["ETCDCTL_USER"]).decode()


def create_standby(source: Cluster) -> Cluster:
    kubernetes, login = source.kubernetes, {"secretName": "source"}
    data = kubernetes.get("secret", f"{source.name}-root")["data"]
    data["ca.crt"] = kubernetes.get("secret", f"{source.name}-server-tls")["data"]["ca.crt"]
    kubernetes.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "source"}, "data": data})
    follow = {"endpoints": [f"https://{source.endpoint}"], "tls": login, "auth": login, "passOn": False}
    standby = Cluster(kubernetes=kubernetes, name="standby")
    standby.create(replicas=1, follow=follow | {"maxPauseSeconds": 60}, **SECURED)
    eventually("the standby follows", lambda: standby.condition("Following").get("status") == "True", 240)
    return standby


@contextmanager
def own_namespace(name: str, bucket: JsonObject) -> Iterator[Kubernetes]:
    """A new namespace with the credentials of the tests' bucket."""
    kubernetes = Kubernetes(namespace=name)
    kubernetes.kubectl("delete", "namespace", name, "--ignore-not-found", timeout_s=200)
    kubernetes.kubectl("create", "namespace", name)
    server = S3Server(url=bucket["endpoint"], region=bucket["region"])
    kubernetes.apply(server.credentials(bucket["credentialsSecretName"]))
    try:
        yield kubernetes
    finally:
        print(kubernetes.kubectl("get", "kvclusters,kvusers,pods,events", "-o", "wide"))
        kubernetes.kubectl("delete", "namespace", name, "--ignore-not-found", "--wait=false")
