"""One KVCluster in the end-to-end tests: its resource, its pods, and a pod with etcdctl."""

import json
from dataclasses import dataclass
from urllib.parse import urlsplit

from kvtest.e2e.kubernetes import JsonObject, Kubernetes, condition, eventually
from kvtest.e2e.standard_checks import assert_kubernetes_agrees
from kvtest.operator.specs import OPEN

TOOLS_POD = "tools"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    kubernetes: Kubernetes
    name: str

    @property
    def endpoint(self) -> str:
        """The client Service's address."""
        return f"{self.name}.{self.kubernetes.namespace}.svc:2379"

    def member_endpoint(self, pod: str) -> str:
        """One member's address."""
        return f"{pod}.{self.name}-peers.{self.kubernetes.namespace}.svc:2379"

    def create(self, **spec: object) -> None:
        """The cluster has TLS or a login only if ``spec`` asks for it."""
        self.kubernetes.apply(
            {
                "apiVersion": "kvcluster.dev/v1beta1",
                "kind": "KVCluster",
                "metadata": {"name": self.name},
                "spec": OPEN | spec,
            }
        )

    def resource(self) -> JsonObject:
        return self.kubernetes.get("kvcluster", self.name)

    def condition(self, kind: str) -> JsonObject:
        return condition(self.resource(), kind)

    def scale(self, replicas: int) -> None:
        self.kubernetes.kubectl("scale", f"kvcluster/{self.name}", f"--replicas={replicas}")

    def pause(self, paused: bool) -> None:
        self.kubernetes.patch("kvcluster", self.name, {"spec": {"paused": paused}})

    def annotate(self, name: str, value: str) -> None:
        """Send the operator a request, as the annotation ``kvcluster.dev/<name>=<value>``."""
        self.kubernetes.kubectl(
            "annotate", "--overwrite", f"kvcluster/{self.name}", f"kvcluster.dev/{name}={value}"
        )

    def pods(self) -> dict[str, JsonObject]:
        pods = self.kubernetes.list("pods", f"kvcluster.dev/cluster={self.name}")
        return {
            pod["metadata"]["name"]: pod
            for pod in pods
            if any(owner["kind"] == "StatefulSet" for owner in pod["metadata"].get("ownerReferences", []))
        }

    def schemes(self, port: str) -> set[str]:
        """The URL schemes that the members serve on their "client" or "peer" port."""
        flags = (arg for pod in self.pods().values() for arg in pod["spec"]["containers"][0]["args"])
        urls = (arg.partition("=")[2] for arg in flags if arg.startswith(f"--listen-{port}-urls="))
        return {url.partition(":")[0] for text in urls for url in text.split(",")}

    def pod_uids(self) -> set[str]:
        """The pods' uids. A pod that replaces another has the same name but a new uid."""
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def wait_available(self, timeout_s: float) -> None:
        eventually(
            f"{self.name} is Available",
            lambda: self.condition("Available").get("status") == "True",
            timeout_s,
        )

    def wait_settled(self, replicas: int, timeout_s: float) -> None:
        """Wait until this many voters exist, all pods are ready, and no operation is in progress.

        Kubernetes must then find the cluster healthy too.
        """
        eventually(
            f"{self.name} has {replicas} ready voters and nothing in flight",
            lambda: self._is_settled(replicas),
            timeout_s,
        )
        assert_kubernetes_agrees(self.kubernetes, self.name)

    def _is_settled(self, replicas: int) -> bool:
        resource = self.resource()
        status = resource.get("status", {})
        counts = [status.get(field) for field in ("replicas", "readyReplicas", "voters", "learners")]
        return (
            status.get("observedGeneration") == resource["metadata"]["generation"]
            and counts == [replicas, replicas, replicas, 0]
            and condition(resource, "Ready").get("status") == "True"
            # Right after a fault, the status can still be the one from before it.
            and self._serving_pods() >= replicas
        )

    def _serving_pods(self) -> int:
        return sum(
            condition(pod, "Ready").get("status") == "True" and "deletionTimestamp" not in pod["metadata"]
            for name, pod in self.pods().items()
            if name.rpartition("-")[0] == self.name
        )

    def etcdctl(self, *arguments: str, timeout_s: float = 40) -> str:
        """Run etcdctl in its pod against the client Service.

        DNS and kube-proxy learn of a Service and its pods a little later than the operator. So etcdctl gets
        the time to connect again, which gRPC does after 20 s if the first try went to a pod that is gone.
        """
        patience = (f"--{kind}-timeout={timeout_s * 0.75:.0f}s" for kind in ("dial", "command"))
        return self.kubernetes.execute(
            TOOLS_POD, "etcdctl", "--endpoints", self.endpoint, *patience, *arguments, timeout_s=timeout_s
        )

    def member_ids(self) -> dict[str, str]:
        """Return the members' IDs by pod name, as the cluster lists them.

        The name is taken from the peer URL, because a member that has not started yet has no name.
        """
        listed = json.loads(self.etcdctl("member", "list", "-w", "json"))
        return {
            urlsplit(member["peerURLs"][0]).netloc.partition(".")[0]: f"{member['ID']:x}"
            for member in listed["members"]
        }

    def cluster_id(self) -> str:
        listed = json.loads(self.etcdctl("member", "list", "-w", "json"))
        return f"{listed['header']['cluster_id']:x}"

    def leader(self) -> str:
        """Return the name of the leader's pod, according to the members."""
        names = {member_id: name for name, member_id in self.member_ids().items()}

        def probe() -> str | None:
            status = json.loads(self.etcdctl("endpoint", "status", "-w", "json"))[0]["Status"]
            return names.get(f"{status.get('leader', 0):x}")  # there is none during an election

        return eventually(f"{self.name} has a leader", probe, 60)

    def move_leader(self, pod: str) -> None:
        """Make one member the leader. Only the current leader accepts this request."""
        leader = self.leader()
        if leader == pod:
            return
        self.kubernetes.execute(
            *(TOOLS_POD, "etcdctl", "--endpoints", self.member_endpoint(leader)),
            *("move-leader", self.member_ids()[pod]),
        )
        eventually(f"{pod} leads", lambda: self.leader() == pod, 30)
