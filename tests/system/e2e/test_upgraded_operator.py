"""An upgrade of a released operator restarts no member. Nor does a rollback."""

from pathlib import Path
from unittest.mock import ANY

import pytest
from kvtest.e2e.application import SECURED, Application, create_standby, create_user, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, condition, eventually, run
from kvtest.e2e.production import install_production, plugin_in
from kvtest.e2e.release import Release
from kvtest.e2e.restores import ask_for_restore, create_backed_up, value_in
from kvtest.released.checkouts import RELEASE_0_10, RELEASES
from kvtools.stores import Key

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

NAMESPACE = "e2e-upgraded"
MEMBERS = ("main-0", "main-1", "main-2", "main-reader-0", "standby-0")
OLD_SPEC = {
    "storage": {"size": "1Gi"},
    "tls": {"mode": "Disabled"},
    "podTemplate": {"labels": {"team": "storage"}, "tolerations": [{"key": "kv", "operator": "Exists"}]},
    "config": {
        "quotaBytes": "200Mi",
        "heartbeatInterval": "0.2s",
        "electionTimeout": "3s",
        "autoCompaction": {"mode": "Periodic", "retention": "60m"},
    },
}
NEW_SPEC = {
    "podTemplate": {
        "metadata": {"labels": {"team": "storage"}},
        "spec": {"tolerations": [{"key": "kv", "operator": "Exists"}]},
    },
    "config": {
        "quota": "200Mi",
        "heartbeatIntervalMilliseconds": 200,
        "electionTimeoutMilliseconds": 3000,
        "autoCompaction": {"retentionSeconds": 3600},
    },
}


@pytest.mark.timeout(2400)
def test_no_member_restarts(release: Release, released: Release, bucket, timeline):
    def processes() -> list[tuple[str, int]]:
        pods = (kubernetes.get("pod", name) for name in MEMBERS)
        return [
            (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in pods
        ]

    def user_and_secret() -> list[dict]:
        return [kubernetes.get(kind, "shop") for kind in ("kvuser", "secret")]

    def wait_for_all() -> None:
        main.wait_settled(3, 300)
        standby.wait_settled(1, 180)
        eventually("backups work", lambda: main.condition("BackupReady").get("status") == "True", 240)

    def edit_both(**spec: object) -> None:
        """Only the operator that runs now can report this generation as settled."""
        for cluster in (main, standby):
            kubernetes.patch("kvcluster", cluster.name, {"spec": spec})
        wait_for_all()

    with own_namespace(NAMESPACE, bucket) as kubernetes:
        released.install(only_here := f"watchNamespaces={{{NAMESPACE}}}")
        kubernetes.kubectl("create", "secret", "generic", "key", f"--from-literal=key={Key.generate().text}")
        main = Cluster(kubernetes=kubernetes, name="main")
        main.create(
            replicas=3,
            readers=1,
            backup={"continuous": True, "target": {"s3": bucket, "encryption": {"secretName": "key"}}},
            networkPolicy={"allowedClients": [{"podSelector": {}}]},
            **SECURED,
        )
        main.wait_settled(3, 360)
        create_user(main, "shop")
        standby, application = create_standby(main), Application(kubernetes, released.node_image)
        wait_for_all()
        application.start()
        before, (user, secret) = processes(), user_and_secret()
        with timeline.step(f"helm upgrade from {RELEASES[-1]}") as notes:
            release.upgrade(only_here)
            edit_both(progressDeadlineSeconds=601)
            found = application.check(notes)
        assert processes() == before
        user["metadata"]["resourceVersion"] = secret["metadata"]["resourceVersion"] = ANY
        secret["data"] |= {"KVCLUSTER_HOST": ANY, "KVCLUSTER_PORT": ANY}
        condition(user, "Ready")["message"] += (
            ". A new Secret won't have the keys host and port. "
            "Make programs read KVCLUSTER_HOST and KVCLUSTER_PORT, and then remove the two old keys"
        )
        assert (found["failed"], user_and_secret()) == (0, [user, secret])
        with timeline.step("helm rollback") as notes:
            release.roll_back()
            edit_both(progressDeadlineSeconds=602)
            assert application.check(notes)["failed"] == 0
        assert processes() == before


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("released", [RELEASE_0_10], indirect=True)
def test_production_and_old_names_go_up_and_back(
    release: Release, released: Release, bucket, timeline, tmp_path
):
    def processes() -> dict[str, tuple[str, int, list[str]]]:
        pods = {name: kubernetes.get("pod", name) for name in voters}
        return {
            name: (
                pod["metadata"]["uid"],
                pod["status"]["containerStatuses"][0]["restartCount"],
                pod["spec"]["containers"][0]["args"],
            )
            for name, pod in pods.items()
        }

    def edit_both(**spec: object) -> None:
        """Only the operator that runs now can report this generation as settled."""
        for cluster in (prod, old):
            kubernetes.patch("kvcluster", cluster.name, {"spec": spec})
        for cluster in (prod, old):
            cluster.wait_settled(3, 600)

    def assert_all_written(notes: list[str]) -> None:
        assert application.check(notes)["failed"] == 0
        assert kubernetes.execute("old-0", "kvctl", "get", "key", "--print-value-only") == "kept\n"

    voters = [f"{name}-{ordinal}" for name in ("prod", "old") for ordinal in range(3)]
    with own_namespace(NAMESPACE, bucket) as kubernetes:
        released.install(only_here := f"watchNamespaces={{{NAMESPACE}}}")
        prod, old = (Cluster(kubernetes=kubernetes, name=name) for name in ("prod", "old"))
        manifest = {"kind": "KVCluster", "metadata": {"name": "old"}, "spec": OLD_SPEC}
        kubernetes.apply(manifest | {"apiVersion": "kvcluster.dev/v1alpha1"})
        install_production(kubernetes, bucket, tmp_path, released.chart.parents[1], size="1Gi")
        old.wait_settled(3, 360)
        kubernetes.execute("old-0", "kvctl", "put", "key", "kept")
        application = Application(kubernetes, released.node_image, user="orders")
        application.start()
        before, spec = processes(), prod.resource()["spec"]

        with timeline.step(f"helm upgrade from {RELEASE_0_10}") as notes:
            release.upgrade(only_here)
            eventually("the names are new", lambda: "tls" not in old.resource()["spec"], 120)
            assert prod.resource()["spec"] == spec
            edit_both(progressDeadlineSeconds=601)
            assert old.resource()["spec"].items() >= NEW_SPEC.items()
            assert_all_written(notes)
        assert processes() == before
        with pytest.raises(CommandFailedError, match="Use heartbeatIntervalMilliseconds"):
            kubernetes.apply(manifest | {"apiVersion": "kvcluster.dev/v1beta1"})

        with timeline.step("helm rollback") as notes:
            release.roll_back()
            edit_both(progressDeadlineSeconds=602)
            assert_all_written(notes)
        assert processes() == before

        release.upgrade(only_here)
        for image in (release.node_image, released.node_image):
            with timeline.step(f"members to {image}") as notes:
                edit_both(version=image.rpartition(":")[2])
                assert_all_written(notes)
            assert {kubernetes.get("pod", name)["spec"]["containers"][0]["image"] for name in voters} == {
                image
            }
        flags = {flag.replace("=60m", "=1h") for flag in before["old-0"][2]}
        assert set(processes()["old-0"][2]) == flags


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("released", [RELEASE_0_10], indirect=True)
def test_an_open_cluster_stays_open_until_its_owner_secures_it(
    release: Release, released: Release, bucket, timeline
):
    with own_namespace(NAMESPACE, bucket) as kubernetes:
        released.install(only_here := f"watchNamespaces={{{NAMESPACE}}}")
        cluster = Cluster(kubernetes=kubernetes, name="open")
        manifest = {"kind": "KVCluster", "metadata": {"name": "open"}, "spec": {"replicas": 3}}
        kubernetes.apply(manifest | {"apiVersion": "kvcluster.dev/v1beta1"})
        cluster.wait_settled(3, 360)
        anonymous = Application(kubernetes, released.node_image, endpoint=cluster.endpoint)
        anonymous.start()
        with timeline.step(f"an open cluster of {RELEASE_0_10} is upgraded") as notes:
            release.upgrade(only_here)
            eventually("it warns", lambda: cluster.condition("Ready")["reason"] == "Open", 120)
            kubernetes.patch(
                "kvcluster", "open", {"spec": {"version": release.node_image.rpartition(":")[2]}}
            )
            cluster.wait_settled(3, 600)
            assert anonymous.check(notes)["failed"] == 0
        anonymous.stop()
        with timeline.step("... and secured by its status's command") as notes:
            secure, _ = cluster.resource()["status"]["advice"]["remedies"]
            run(("bash", "-ec", secure["command"]), timeout_s=60)
            cluster.wait_settled(3, 900)
            create_user(cluster, "shop")
            application = Application(kubernetes, release.node_image)
            application.start()
            assert application.check(notes)["failed"] == 0
        assert cluster.schemes("client") == {"https"}
        assert cluster.condition("AuthenticationReady")["status"] == "True"
        assert cluster.condition("Ready")["reason"] == "AllGood"


@pytest.mark.timeout(2400)
def test_a_recovery_and_a_restore_go_on(release: Release, released: Release, bucket):
    """A finalizer on a volume claim holds each of them up until the new operator runs."""

    def hold(cluster: Cluster, *finalizers: str) -> None:
        kubernetes.patch("pvc", f"data-{cluster.name}-1", {"metadata": {"finalizers": finalizers}})

    def is_held(cluster: Cluster) -> bool:
        return "deletionTimestamp" in kubernetes.get("pvc", f"data-{cluster.name}-1")["metadata"]

    with own_namespace(NAMESPACE, bucket) as kubernetes:
        released.install(only_here := f"watchNamespaces={{{NAMESPACE}}}")
        both = lost, restored = [
            create_backed_up(kubernetes, name, bucket, 3) for name in ("lost", "restored")
        ]
        lost.pause(True)
        kubernetes.kubectl(
            "delete", "pvc/data-lost-1", "pvc/data-lost-2", "pod/lost-1", "pod/lost-2", "--wait=false"
        )
        eventually("there is advice", lambda: lost.resource()["status"].get("advice"), 300)
        lost.pause(False)
        try:
            for cluster in both:
                hold(cluster, "kubernetes.io/pvc-protection", "example.com/hold")
            lost.annotate("recover-from", "lost-0")
            ask_for_restore(restored)
            eventually("both are deleting volumes", lambda: all(map(is_held, both)), 600)
            release.upgrade(only_here)
        finally:
            for cluster in both:
                hold(cluster)
        for cluster in both:
            cluster.wait_settled(3, 400)
            assert value_in(cluster) == "first"


@pytest.mark.timeout(2400)
def test_the_released_plugin_works_with_the_upgraded_operator(
    release: Release, released: Release, bucket, tmp_path
):
    def member_ids() -> set[str]:
        return {member["id"] for member in cluster.resource()["status"]["members"]}

    def operate(name: str, checkout: Path) -> None:
        (folder := tmp_path / name).mkdir()
        kv = plugin_in(kubernetes, folder, checkout)
        kv("put", name, "written", "-c", "mixed")
        members = member_ids()
        kv("replace", "mixed-1", "--yes")
        cluster.wait_settled(3, 180)
        assert len(members - member_ids()) == 1
        pods = cluster.pod_uids()
        kv("restart", "mixed")
        cluster.wait_settled(3, 180)
        assert not pods & cluster.pod_uids()
        assert "mixed serves" in kv.run("status", "mixed").text
        assert kv("get", name, "--print-value-only", "-c", "mixed") == "written\n"

    with own_namespace(NAMESPACE, bucket) as kubernetes:
        released.install(only_here := f"watchNamespaces={{{NAMESPACE}}}")
        cluster = Cluster(kubernetes=kubernetes, name="mixed")
        cluster.create(replicas=3, storage={"size": "1Gi"})
        cluster.wait_settled(3, 300)
        release.upgrade(only_here)
        operate("released", released.chart.parents[1])
