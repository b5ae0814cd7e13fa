"""A year of planned work on the production manifest, with three nodes.

An application writes and watches throughout. It loses no write and sees no error, and nobody helps the
operator.
"""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import ANY

import pytest
from kvtest.e2e.application import POD, Application, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, eventually
from kvtest.e2e.production import backup_target, drill_commands, install_production, plugin_in
from kvtest.e2e.release import Release
from kvtest.e2e.snapshots import assert_no_job_pod_failed, finished_status, request_snapshot
from kvtest.e2e.timeline import Timeline
from kvtest.plugin import Plugin

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

NAMESPACE = "e2e-year"
STEP_S = 500
MEMBERS = ("prod-0", "prod-1", "prod-2")
SNAPSHOTS = 20
STOCK = 340
"""So many values of 100 KiB are a third of the quota that 300Mi give."""
FILL = f"""
import os
from kvclient.sync import Client
with Client.from_env(timeout_s=60) as client:
    for number in range({STOCK}):
        client.put(f"/orders/stock/{{number}}", os.urandom(100 * 1024))
"""


@dataclass(frozen=True)
class Year:
    prod: Cluster
    application: Application
    timeline: Timeline

    @contextmanager
    def step(self, what: str) -> Iterator[None]:
        with self.timeline.step(what) as notes:
            yield
            self.prod.wait_settled(3, STEP_S)
            found = self.application.check(notes)
            notes.append(f"longest pause {found['pause_s']} s")
        assert (found["failed"], found["has_lease"], self.application.restarts()) == (0, True, 0), found
        assert abs(found["written"] - found["watched"]) <= 5, found

    def edit(self, **spec: object) -> None:
        self.prod.kubernetes.patch("kvcluster", "prod", {"spec": spec})

    def user(self) -> tuple[JsonObject, JsonObject]:
        """The KVUser's spec, and its whole Secret."""
        get = self.prod.kubernetes.get
        return get("kvuser", "orders")["spec"], get("secret", "orders")

    def volumes(self) -> list[tuple[str, str]]:
        claims = (self.prod.kubernetes.find("pvc", f"data-{name}") for name in MEMBERS)
        specs = (claim["spec"] for claim in claims if claim)
        return [(spec["storageClassName"], spec["resources"]["requests"]["storage"]) for spec in specs]

    def drain(self, node: str) -> None:
        """The application stays, so that it can count its failures."""
        kubectl = self.prod.kubernetes.kubectl
        options = ("--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=app!=orders")
        try:
            kubectl("drain", node, *options, timeout_s=STEP_S)
        finally:
            kubectl("uncordon", node)

    def evict(self, pod: str) -> None:
        """Ask until the disruption budget allows it."""
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        request = ("create", "--raw", f"/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction", "-f", "-")
        eventually(f"{pod} is evicted", lambda: self.prod.kubernetes.kubectl(*request, stdin=body), STEP_S)

    def change_storage(self) -> None:
        with self.step("grow, by new volumes"):
            self.edit(storage={"size": "600Mi"})
        assert self.volumes() == [("local-path", "600Mi")] * 3
        with self.step("another class, reverted half way"):
            self.begin_move()
            self.edit(storage={"storageClassName": None})
        assert self.volumes() == [("local-path", "600Mi")] * 3
        with self.step("another class, with an eviction"):
            self.begin_move()
            self.evict("prod-0")
        assert self.volumes() == [("ssd", "600Mi")] * 3

    def begin_move(self) -> None:
        self.edit(storage={"storageClassName": "ssd"})
        eventually("a member moves", lambda: ("ssd", "600Mi") in self.volumes(), STEP_S)

    def rotate_password(self) -> None:
        kubernetes, password = self.prod.kubernetes, os.urandom(20).hex()
        kubernetes.patch("secret", "orders", {"stringData": {"password": password}})
        mounted = ("cat", "/etc/kvcluster/client/ETCDCTL_USER")
        eventually("the pod has it", lambda: password in kubernetes.execute(POD, *mounted), STEP_S)
        assert self.application.kvctl("--user", kubernetes.execute(POD, *mounted), "put", "/orders/new", "1")

    def take_snapshots(self) -> None:
        kubernetes = self.prod.kubernetes
        for number in range(SNAPSHOTS):
            request_snapshot(kubernetes, f"daily-{number}", cluster="prod", target=backup_target(self.prod))
            status = finished_status(kubernetes, f"daily-{number}", STEP_S)
            assert status["phase"] == "Succeeded", status
        assert len(kubernetes.list("jobs")) == SNAPSHOTS + 1, "with that of the upgrade"
        assert_no_job_pod_failed(kubernetes)

    def drill(self, plugin: Plugin) -> None:
        done = plugin.shell(drill_commands())
        assert (done.code, done.text.count("/orders/stock/")) == (0, STOCK), done
        everything = ("get", "all,pvc,secret,pdb,networkpolicy,serviceaccount", "-o", "name")
        eventually("nothing is left", lambda: "drill" not in self.prod.kubernetes.kubectl(*everything), 60)


@pytest.mark.timeout(3000)
def test_a_year(release: Release, released: Release, bucket, timeline: Timeline, tmp_path: Path):
    with own_namespace(NAMESPACE, bucket) as kubernetes:
        kubernetes.kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
        kubernetes.apply(kubernetes.get("storageclass", "local-path") | {"metadata": {"name": "ssd"}})
        plugin = plugin_in(kubernetes, tmp_path)
        application = Application(kubernetes, released.node_image, user="orders")
        year = Year(Cluster(kubernetes=kubernetes, name="prod"), application, timeline)
        nodes = [node["metadata"]["name"] for node in kubernetes.list("nodes")]
        assert len(nodes) == 3

        with year.step("the last release, a third full"):
            released.install()
            install_production(kubernetes, bucket, tmp_path, released.chart.parents[1], size="300Mi")
            application.start()
            kubernetes.execute(POD, "python", "-c", FILL, timeout_s=STEP_S)
        spec, secret = year.user()
        with year.step("upgrade the operator and the members"):
            release.upgrade()
            version, target = release.node_image.rpartition(":")[2], backup_target(year.prod)
            year.edit(version=version, upgrade={"snapshotTarget": target})
        images = {kubernetes.get("pod", name)["spec"]["containers"][0]["image"] for name in MEMBERS}
        assert images == {release.node_image}
        secret["metadata"]["resourceVersion"] = ANY
        secret["data"] |= {"KVCLUSTER_HOST": ANY, "KVCLUSTER_PORT": ANY}
        assert year.user() == (spec, secret)
        with year.step(f"{SNAPSHOTS} snapshots in a row"):
            year.take_snapshots()
        year.change_storage()
        for node in nodes:
            with year.step(f"drain {node}"):
                year.drain(node)
        with year.step("rotate the password"):
            year.rotate_password()
        for number in (1, 2):
            with year.step(f"drill {number}"):
                year.drill(plugin)
        assert len(application.kvctl("get", "/orders/stock/", "--prefix", "--keys-only").split()) == STOCK
        eventually("all is good", lambda: year.prod.condition("Ready")["reason"] == "AllGood", STEP_S)
