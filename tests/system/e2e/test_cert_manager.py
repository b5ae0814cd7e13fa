"""cert-manager's own controllers issue and renew a cluster's certificates, while another process writes."""

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kvoperator.model.tls import IssuerRef
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.tls_writer import POD, start_tls_writer
from kvtest.helm import guide_blocks

pytestmark = pytest.mark.nightly

ROLES = ("peer", "server", "operator")
SUFFIX = IssuerRef(name="company").suffix
RENEWALS = 3
#: Introduces itself at a peer port with a certificate, and prints the answer.
KNOCK = """
import socket, ssl, sys
from kvnode.transport.frames import FrameType, frame
from kvnode.transport.handshake import Hello, Purpose
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations("/etc/kvcluster/peer-tls/ca.crt")
context.load_cert_chain(f"{sys.argv[2]}/tls.crt", f"{sys.argv[2]}/tls.key")
hello = Hello(purpose=Purpose.JOIN, cluster_id=0, from_id=0, to_id=0, peer_urls=())
plain = socket.create_connection((sys.argv[1], 2380), 30)
with context.wrap_socket(plain, server_hostname=sys.argv[1]) as peer:
    peer.sendall(frame(FrameType.HELLO, hello.encode()))
    answer = peer.recv(4096)
print("welcome" if answer[8] == FrameType.WELCOME else answer)
"""


@pytest.fixture(scope="module")
def cluster(workload: Kubernetes) -> Iterator[Cluster]:
    cluster = Cluster(kubernetes=workload, name="issued")
    # cert-manager renews after two thirds of the lifetime.
    tls = {"issuerRef": {"name": "company"}, "certificateLifetimeSeconds": 240, "allowPlaintext": True}
    storage = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
    cluster.create(replicas=3, readers=1, storage=storage, tls=tls)
    yield cluster
    workload.kubectl("delete", f"pod/{POD}", "kvcluster/issued", "--ignore-not-found", "--wait=false")


@pytest.fixture(scope="module")
def cert_manager(workload: Kubernetes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    program = shutil.which("cert-manager")
    if program is None:
        pytest.skip("cert-manager is not built: tests/tools/kube/kube build cert-manager")
    crds = str(Path(program).with_name("cert-manager-crds.yaml"))
    workload.kubectl("apply", "--server-side", "-f", crds)
    workload.kubectl("wait", "--for=condition=Established", "-f", crds)
    with (tmp_path_factory.mktemp("cert-manager") / "log").open("w") as log:
        process = subprocess.Popen([program], env={**os.environ, "NAMESPACE": workload.namespace}, stderr=log)
        try:
            yield
        finally:
            process.kill()
            process.wait()
            workload.kubectl("delete", "-f", crds, "--wait=false")


def wait_for_reason(cluster: Cluster, reason: str) -> None:
    eventually(reason, lambda: cluster.condition("Ready").get("reason") == reason, 120)


def stored(cluster: Cluster, role: str) -> str:
    secret = cluster.kubernetes.get("secret", f"{cluster.name}-{role}-tls{SUFFIX}")
    return base64.b64decode(secret["data"]["tls.crt"]).decode()


def test_a_missing_cert_manager_is_named(cluster: Cluster):
    wait_for_reason(cluster, "CertManagerMissing")


def test_a_missing_issuer_is_named(cluster: Cluster, cert_manager: None):
    wait_for_reason(cluster, "IssuerMissing")


def test_the_cluster_starts_once_the_issuer_exists(cluster: Cluster, cert_manager: None):
    (issuers,) = (block for block in guide_blocks("tls.md") if "cert-manager.io" in block)
    cluster.kubernetes.kubectl("apply", "-f", "-", stdin=issuers)
    cluster.wait_settled(3, 300)
    assert cluster.condition("Ready")["reason"] == "AllGood"
    assert cluster.condition("PeersProtected")["status"] == "True"
    renewal = cluster.kubernetes.get("certificate", "company-ca")["status"]["renewalTime"]
    assert datetime.fromisoformat(renewal) - datetime.now(UTC) > timedelta(days=5 * 365)


def test_a_clients_certificate_from_the_same_issuer_does_not_open_the_peer_port(cluster: Cluster):
    host = cluster.member_endpoint("issued-1").partition(":")[0]

    def answer_to(side: str) -> str:
        return cluster.kubernetes.execute(
            "issued-0", "python", "-c", KNOCK, host, f"/etc/kvcluster/{side}-tls"
        )

    assert answer_to("peer").strip() == "welcome"
    assert "none of its host names is allowed" in answer_to("client")


def test_certificates_are_renewed_without_a_restart(
    cluster: Cluster, cert_manager: None, environment, timeline: Timeline
):
    kubernetes, pods = cluster.kubernetes, cluster.pod_uids()
    writer = start_tls_writer(
        cluster, image=environment.node_image, node=environment.safe_node, suffix=SUFFIX
    )
    writer.use_tls()
    writer.restart_pause()
    before = writer.progress()
    with timeline.step(f"cert-manager renews all certificates {RENEWALS} times") as notes:
        for count in range(RENEWALS):
            renew(cluster, is_forced=count > 0)
            writer.assert_writes(more=60)
        after = writer.progress()
        failed = after.failures - before.failures
        notes.append(f"longest pause of writes {after.longest_pause_s * 1000:.0f} ms, {failed} failed")
    writer.assert_nothing_lost()
    assert cluster.pod_uids() == pods
    # Only a new connection shows that the peers accept each other's renewed certificates.
    kubernetes.kubectl("delete", "pod", "issued-2")
    eventually("issued-2 is back", lambda: len(cluster.pod_uids() - pods) == 1, 60)
    kubernetes.kubectl("wait", "pod/issued-2", "--for=condition=Ready", "--timeout=120s", timeout_s=130)
    cluster.wait_settled(3, 120)
    writer.assert_copied(cluster.member_endpoint("issued-reader-0"), after.acknowledged)


def renew(cluster: Cluster, *, is_forced: bool) -> None:
    """Wait until all members have new certificates. ``is_forced`` asks now, as `cmctl renew` does."""
    kubernetes, old = cluster.kubernetes, {role: stored(cluster, role) for role in ROLES}
    issuing = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered"}
    patch = json.dumps([{"op": "add", "path": "/status/conditions/-", "value": issuing}])
    for role in ROLES if is_forced else ():
        name = f"{cluster.name}-{role}-tls{SUFFIX}"
        kubernetes.kubectl("patch", "certificate", name, "--subresource=status", "--type=json", "-p", patch)
    eventually("all are renewed", lambda: all(stored(cluster, role) != old[role] for role in ROLES), 240)
    pods = list(cluster.pods())
    # A change to a pod makes the kubelet update its volumes at once.
    kubernetes.kubectl("annotate", "pod", *pods, POD, f"renewed={hash(old['peer'])}", "--overwrite")
    files = [f"/etc/kvcluster/{side}-tls/tls.crt" for side in ("peer", "client")]

    def have_arrived() -> bool:
        mounted = "".join(kubernetes.execute(pod, "cat", *files) for pod in pods)
        return old["peer"] not in mounted and old["server"] not in mounted

    eventually("the members have them", have_arrived, 150)
