"""The manifests for Patroni and CoreDNS, on the README's cluster."""

import base64
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.release import build_image
from kvtest.e2e.tutorial import in_namespace, readme_steps
from kvtest.helm import guide_blocks

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def demo(release, bucket) -> Iterator[Cluster]:
    with own_namespace("e2e-programs", bucket) as kubernetes:
        readme_steps()[1].check(in_namespace(kubernetes.namespace))
        yield Cluster(kubernetes=kubernetes, name="demo")


def install(kubernetes: Kubernetes, lab: str, program: str, folder: Path) -> None:
    shutil.copy(Path(__file__).with_name(f"{program}.Dockerfile"), folder / "Dockerfile")
    placeholder = f"{program.upper()}_IMAGE"
    (text,) = (block for block in guide_blocks("patroni-coredns.md") if placeholder in block)
    kubernetes.apply(*yaml.safe_load_all(text.replace(placeholder, build_image(lab, folder, program))))


def restart_members(demo: Cluster) -> None:
    before = demo.pod_uids()
    demo.annotate("restartedAt", "now")
    eventually("all members have restarted", lambda: not before & demo.pod_uids(), 600)
    demo.wait_settled(3, 300)


def test_patroni_keeps_its_primary(demo: Cluster, environment, tmp_path: Path):
    kubernetes = demo.kubernetes

    def key(name: str) -> str:
        return kubernetes.execute("demo-0", "kvctl", "get", f"/patroni/main/{name}", "-w", "json")

    def sql(pod: str, query: str) -> str:
        command = 'PGPASSWORD=$0 psql -h 127.0.0.1 -U postgres -Atc "$1"'
        return kubernetes.execute(pod, "sh", "-c", command, "secret", query).strip()

    def is_replicated() -> bool:
        try:
            return sql("patroni-0", "SELECT state FROM pg_stat_replication") == "streaming"
        except CommandFailedError:
            return False

    def leadership() -> tuple[str, str]:
        """A demotion restarts PostgreSQL, and a new election creates the key again."""
        (record,) = json.loads(key("leader"))["kvs"]
        return record["create_revision"], sql("patroni-0", "SELECT pg_postmaster_start_time()")

    def username() -> str:
        return base64.b64decode(kubernetes.get("secret", "patroni")["data"]["username"]).decode()

    kubernetes.kubectl("create", "secret", "generic", "postgres", "--from-literal=password=secret")
    install(kubernetes, environment.lab, "patroni", tmp_path)
    try:
        eventually("the second server replicates", is_replicated, 400)
        before = leadership()
        restart_members(demo)
        kubernetes.kubectl("delete", "secret", "patroni")
        eventually("the grace period begins", lambda: username() == "patroni+next", 60)
        ended = ("kvuser/patroni", "--for=condition=Progressing=false", "--timeout=240s")
        kubernetes.kubectl("wait", *ended, timeout_s=250)
        # Patroni has the new name by now, and then outlasts its lease of 30 s.
        assert '"patroni+next"' in kubernetes.execute("patroni-0", "cat", "/tmp/patroni.yaml")
        cycles = kubernetes.kubectl("logs", "patroni-0").count("the leader with the lock")
        eventually(
            "it has renewed its lease",
            lambda: kubernetes.kubectl("logs", "patroni-0").count("the leader with the lock") > cycles + 4,
            120,
        )
        assert leadership() == before
        assert is_replicated()
    finally:
        print(kubernetes.kubectl("logs", "-l", "app=patroni", "--prefix", "--tail=150"))
        kubernetes.kubectl("delete", "statefulset", "patroni", "--wait=false")


def test_coredns_outlives_the_kvcluster(demo: Cluster, environment, tmp_path: Path):
    """It has read its certificate once, so it works only if the adopted volumes bring their CA back."""
    kubernetes = demo.kubernetes

    def resolves(name: str, address: str) -> None:
        record = json.dumps({"host": address})
        kubernetes.execute("demo-0", "kvctl", "put", f"/dns/internal/example/{name}", record)
        server = kubernetes.get("service", "dns")["spec"]["clusterIP"]
        query = ("busybox", "sh", "-c", f"busybox nslookup -type=a {name}.example.internal {server} || true")
        eventually(f"{name} resolves", lambda: address in kubernetes.execute("asker", *query), 180)

    shutil.copy(shutil.which("coredns"), tmp_path)
    install(kubernetes, environment.lab, "coredns", tmp_path)
    kubernetes.apply(restricted_pod("asker", image=environment.tools_image, command=None, node=None))
    kubernetes.kubectl("wait", "pod/asker", "--for=condition=Ready", "--timeout=50s")
    resolves("web", "10.1.2.3")
    pods = {pod["metadata"]["uid"] for pod in kubernetes.list("pods", "app=dns")}

    cluster_id = demo.resource()["status"]["clusterID"]
    kubernetes.kubectl("delete", "kvcluster", "demo")
    eventually("the members are gone", lambda: not demo.pods(), 120)
    kubernetes.kubectl("apply", "-f-", stdin=readme_steps()[1].commands.split("END")[1])
    demo.wait_settled(3, 300)
    assert (demo.schemes("client"), demo.resource()["status"]["clusterID"]) == ({"https"}, cluster_id)
    resolves("shop", "10.1.2.4")
    assert {pod["metadata"]["uid"] for pod in kubernetes.list("pods", "app=dns")} == pods
