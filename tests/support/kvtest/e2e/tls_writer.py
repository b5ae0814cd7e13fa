"""Controls a writer that can switch to TLS and back."""

from dataclasses import dataclass

from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.writer import PORT, PROGRAM, Writer, start_listening

POD = "tls-writer"


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsWriter(Writer):
    def use_tls(self) -> None:
        # A change to the pod makes the kubelet update its volumes at once.
        self.kubernetes.kubectl("annotate", "pod", POD, "tls=on", "--overwrite")
        eventually(
            "the Secret is mounted", lambda: "tls.key" in self.kubernetes.execute(POD, "ls", "/tls"), 150
        )
        self.kubernetes.execute(POD, "touch", "/state/tls")
        self.assert_writes(more=30)

    def use_plaintext(self) -> None:
        self.kubernetes.execute(POD, "rm", "/state/tls")
        self.assert_writes(more=30)


def start_tls_writer(cluster: Cluster, *, image: str, node: str | None, suffix: str = "") -> TlsWriter:
    """``suffix`` ends the names of the Secrets of a cluster with an issuer."""
    files = (PROGRAM, PROGRAM.with_name("tls_writer_program.py"))
    data = {one.name: one.read_text() for one in files}
    program = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POD}, "data": data}
    pod = restricted_pod(
        POD, image=image, command=["python", f"/program/{files[1].name}", str(PORT)], node=node
    )
    pod["spec"]["volumes"] = [
        {"name": "program", "configMap": {"name": POD}},
        {"name": "state", "emptyDir": {}},
        {"name": "tls", "secret": {"secretName": f"{cluster.name}-operator-tls{suffix}", "optional": True}},
    ]
    container = pod["spec"]["containers"][0]
    container["env"] = [{"name": "ENDPOINT", "value": cluster.endpoint}]
    container["volumeMounts"] = [
        {"name": one["name"], "mountPath": f"/{one['name']}"} for one in pod["spec"]["volumes"]
    ]
    start_listening(cluster.kubernetes, program, pod)
    return TlsWriter(kubernetes=cluster.kubernetes, name=POD)
