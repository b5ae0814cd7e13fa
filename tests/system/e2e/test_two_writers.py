"""Drills beside a production cluster, a standby that replaces it, and a new cluster beside its archive."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.production import drill_commands, plugin_in
from kvtest.e2e.snapshots import finished_status, request_snapshot
from kvtest.e2e.writer import Writer, start_writer
from kvtest.helm import guide_blocks
from kvtest.plugin import Plugin
from kvtools.stores import Key

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

STEP_S = 240
IGNORED = "kvcluster.dev/ignored-standbys"
# The writer has no login.
SMALL = {"replicas": 1, "storage": {"size": "1Gi"}, "tls": {"managed": False}, "auth": {"managed": False}}


@dataclass
class Site:
    prod: Cluster
    backup: dict
    writer: Writer
    plugin: Plugin

    def wait_for(self, reason: str) -> None:
        eventually(
            f"prod shows {reason}", lambda: self.prod.condition("Ready").get("reason") == reason, STEP_S
        )

    def shell(self, commands: str) -> str:
        done = self.plugin.shell(commands)
        assert done.code == 0, done
        return done.text

    def first_advice(self) -> str:
        return self.prod.resource()["status"]["advice"]["remedies"][0]["command"]

    def wait_until_archived(self, revision: int) -> None:
        def archived() -> int:
            return self.prod.resource()["status"].get("backup", {}).get("latestRevision", 0)

        eventually("the writes are archived", lambda: archived() >= revision, STEP_S)


@pytest.fixture(scope="module")
def site(release, bucket, environment, tmp_path_factory) -> Iterator[Site]:
    with own_namespace("e2e-two-writers", bucket) as kubernetes:
        kubernetes.kubectl("create", "secret", "generic", "key", f"--from-literal=key={Key.generate().text}")
        prod = Cluster(kubernetes=kubernetes, name="prod")
        backup = {"continuous": True, "target": {"s3": bucket, "encryption": {"secretName": "key"}}}
        prod.create(**SMALL, backup=backup)
        prod.wait_settled(1, STEP_S)
        writer = start_writer(
            kubernetes, image=environment.node_image, endpoint=prod.endpoint, node=None, call_timeout_s=60
        )
        writer.assert_writes()
        yield Site(prod, backup, writer, plugin_in(kubernetes, tmp_path_factory.mktemp("plugin")))


def test_the_drill_of_a_restore_fails_no_write(site: Site, timeline):
    site.prod.kubernetes.execute("prod-0", "kvctl", "put", "/orders/drilled", "1")
    site.writer.assert_writes()
    before = site.writer.progress()
    site.wait_until_archived(before.revision)
    with timeline.step("the drill of the guide for production"):
        assert "/orders/drilled" in site.shell(drill_commands())
    site.writer.assert_writes()
    assert site.writer.progress().failures == before.failures


def test_a_forced_switch_stops_the_sources_writes_unless_it_is_a_drill(site: Site, bucket, timeline):
    prod, writer = site.prod, site.writer
    kubernetes = prod.kubernetes
    standby = Cluster(kubernetes=kubernetes, name="standby")
    failures = writer.progress().failures
    with timeline.step("the drill of the guide for standbys"):
        kubernetes.kubectl("annotate", "kvcluster/prod", f"{IGNORED}={kubernetes.namespace}/standby")
        standby.create(**SMALL, follow={"endpoints": [f"http://{prod.endpoint}"], "passOn": False})
        standby.wait_settled(1, STEP_S)
        site.shell(next(block for block in guide_blocks("standby.md", "sh") if "Force" in block))
        standby.wait_settled(1, STEP_S)
    writer.assert_writes(more=100)
    assert (writer.progress().failures, prod.condition("SoleWriter")) == (failures, {})

    with timeline.step("... without the annotation, the source refuses writes"):
        kubernetes.kubectl("annotate", "kvcluster/prod", f"{IGNORED}-")
        site.wait_for("Superseded")
        # The writer's open connection bypasses the closed Service. So does kvctl in the pod.
        eventually("the writer fails", lambda: writer.progress().failures > failures, STEP_S)
        refused = site.plugin.shell("kubectl exec prod-0 -- kvctl put late lost")
        assert f"{kubernetes.namespace}/standby" in refused.error_text
    acknowledged = writer.progress().acknowledged
    with timeline.step("... can be saved"):
        request_snapshot(kubernetes, "last", cluster="prod", target={"s3": bucket | {"prefix": "last/"}})
        status = finished_status(kubernetes, "last", STEP_S)
        assert (status["phase"], status["artifact"]["keySecretName"]) == ("Succeeded", "key"), status
    assert writer.progress().acknowledged == acknowledged
    with timeline.step("... and one command opens it again"):
        site.shell(site.first_advice())
        writer.assert_writes()
    writer.assert_nothing_lost()
    kubernetes.kubectl("delete", "kvcluster/standby", "--wait=false")


def test_a_cluster_that_is_created_again_beside_its_archive_serves_no_empty_store(site: Site, timeline):
    prod, writer = site.prod, site.writer
    kubernetes = prod.kubernetes
    archived = writer.progress()
    site.wait_until_archived(archived.revision)
    kubernetes.kubectl("delete", "kvcluster/prod", "--cascade=foreground", timeout_s=STEP_S)
    kubernetes.kubectl("delete", "pvc,secret", "-l", "kvcluster.dev/cluster=prod", timeout_s=STEP_S)
    acknowledged = writer.progress().acknowledged
    with timeline.step("a new cluster beside its archive"):
        prod.create(**SMALL, backup=site.backup)
        site.wait_for("PredecessorArchive")
    assert not prod.pods()
    assert writer.progress().acknowledged == acknowledged
    with timeline.step("... is restored as its status advises"):
        site.shell(site.first_advice())
        writer.assert_writes(timeout_s=150)
    writer.assert_copied(prod.endpoint, archived.acknowledged)
    assert not writer.progress().faults, "no revision is used again"
