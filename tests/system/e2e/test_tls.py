"""TLS is turned on, renewed, moved to other authorities and turned off, while another process writes."""

import base64
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from kvoperator.base.certificates import CLIENT, SERVER, issue, make_authority
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.tls_writer import POD, TlsWriter, start_tls_writer

pytestmark = pytest.mark.nightly  # the steps wait for kubelets and clients, about 15 minutes in all

TIMEOUT_S = 500


@pytest.fixture(scope="module")
def cluster(workload: Kubernetes) -> Iterator[Cluster]:
    cluster = Cluster(kubernetes=workload, name="secure")
    cluster.create(replicas=3, storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}})
    cluster.wait_settled(3, 240)
    yield cluster
    workload.kubectl(
        "delete", f"pod/{POD}", f"kvcluster/{cluster.name}", "--ignore-not-found", "--wait=false"
    )


@pytest.fixture(scope="module")
def client(cluster: Cluster, environment) -> TlsWriter:
    writer = start_tls_writer(cluster, image=environment.node_image, node=environment.safe_node)
    eventually("the writer writes", lambda: writer.progress().acknowledged > 0, 60)
    return writer


@contextmanager
def checked(timeline: Timeline, client: TlsWriter, step: str) -> Iterator[None]:
    client.restart_pause()
    before = client.progress()
    with timeline.step(step) as notes:
        yield
        client.assert_writes()
        after = client.progress()
        failed = after.failures - before.failures
        notes.append(
            f"longest pause of writes {after.longest_pause_s * 1000:.0f} ms, "
            f"{after.acknowledged - before.acknowledged} acknowledged, {failed} failed"
            + (f" ({after.last_error[:150]})" if failed else "")
        )
    client.assert_nothing_lost()


def change(cluster: Cluster, tls: dict[str, object]) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": {"tls": tls}})
    cluster.wait_settled(3, TIMEOUT_S)


def stored(cluster: Cluster, secret: str, key: str) -> bytes:
    return base64.b64decode(cluster.kubernetes.get("secret", f"{cluster.name}-{secret}")["data"][key])


def test_tls_is_turned_on(cluster: Cluster, client: TlsWriter, timeline: Timeline):
    assert (cluster.schemes("client"), cluster.schemes("peer")) == ({"http"}, {"https"})
    with checked(timeline, client, "TLS turned on"):
        tls = {
            "managed": True,
            "allowPlaintext": True,
            "certificateLifetimeSeconds": 240,
            "overlapSeconds": 5,
        }
        change(cluster, tls)
        client.use_tls()
        change(cluster, {"allowPlaintext": False})
    assert cluster.schemes("client") == {"https"}


def test_authorities_are_replaced_and_short_lived_certificates_renewed(
    cluster: Cluster, client: TlsWriter, timeline: Timeline
):
    pods, seen = cluster.pod_uids(), set()
    old = {secret: stored(cluster, secret, "ca.crt") for secret in ("server-tls", "peer-tls")}

    def is_replaced() -> bool:
        time.sleep(5)
        seen.add(stored(cluster, "server-tls", "tls.crt"))
        return all(bundle not in stored(cluster, secret, "ca.crt") for secret, bundle in old.items())

    with checked(timeline, client, "new authorities, with certificates that live for 4 minutes"):
        change(cluster, {"authorityGeneration": 1})
        eventually("the old authorities are no longer trusted", is_replaced, TIMEOUT_S)
    assert len(seen) >= 4
    assert cluster.pod_uids() == pods


def test_the_cluster_moves_to_the_users_secrets(cluster: Cluster, client: TlsWriter, timeline: Timeline):
    domain, now_s = f"{cluster.kubernetes.namespace}.svc", time.time()
    for name in ("own-client", "own-peer"):
        authority = make_authority(name, now_s=now_s, lifetime_s=86400)
        names = (f"{cluster.name}.{domain}", f"*.{cluster.name}-peers.{domain}")
        pair = issue(authority, name, names=names, usages=(SERVER, CLIENT), now_s=now_s, lifetime_s=86400)
        files = {"ca.crt": authority.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}
        data = {key: text.decode() for key, text in files.items()}
        cluster.kubernetes.apply(
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}
        )
    with checked(timeline, client, "from managed certificates to the user's Secrets"):
        change(cluster, {"allowPlaintext": True})
        client.use_plaintext()
        change(
            cluster,
            {"managed": None, "client": {"secretName": "own-client"}, "peer": {"secretName": "own-peer"}},
        )


def test_tls_is_turned_off(cluster: Cluster, client: TlsWriter, timeline: Timeline):
    with checked(timeline, client, "TLS turned off"):
        change(cluster, {"managed": False, "allowPlaintext": True, "client": None, "peer": None})
    assert (cluster.schemes("client"), cluster.schemes("peer")) == ({"http"}, {"https"})
