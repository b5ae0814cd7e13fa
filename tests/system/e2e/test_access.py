"""Access is what the KVUsers say, through hibernation, a pause, a restore and a switch to a standby."""

from collections.abc import Iterator

import pytest
from kvtest.e2e.application import SECURED, Application, create_standby, create_user, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, condition, eventually

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module")
def main(release, bucket) -> Iterator[Cluster]:
    with own_namespace("e2e-access", bucket) as kubernetes:
        cluster = Cluster(kubernetes=kubernetes, name="main")
        cluster.create(replicas=1, **SECURED)
        create_user(cluster, "shop")
        yield cluster


@pytest.fixture(scope="module")
def application(main: Cluster, environment) -> Application:
    application = Application(main.kubernetes, environment.node_image)
    application.start()
    return application


def change(cluster: Cluster, **spec: object) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": spec})


def wait_for_reason(cluster: Cluster, reason: str) -> None:
    eventually(
        f"{cluster.name} shows {reason}", lambda: cluster.condition("Ready").get("reason") == reason, 120
    )


def writes_until_refused(application: Application, *options: str) -> int:
    answers = []

    def is_refused() -> bool:
        try:
            answers.append(application.kvctl(*options, "put", "/shop/deleted", "1"))
        except CommandFailedError as error:
            return "authentication failed" in error.output
        return False

    eventually("the deleted user is refused", is_refused, 240)
    return len(answers)


@pytest.mark.parametrize("state", ["hibernated", "paused"])
def test_a_user_that_was_deleted_meanwhile_loses_access(main, application, timeline, state: str):
    login = f"--user={create_user(main, state)}"
    application.kvctl(login, "put", "/shop/allowed", "1")
    with timeline.step(f"a KVUser is deleted while the cluster is {state}") as notes:
        change(main, **{state: True})
        wait_for_reason(main, state.title())
        main.kubernetes.kubectl("delete", "kvuser", state)
        change(main, **{state: False})
        if state == "paused":  # its members have served all the time
            main.wait_settled(1, 120)
        assert writes_until_refused(application, login) == 0
        main.wait_settled(1, 120)
        application.check(notes)


def test_no_pod_accepts_a_deleted_user_before_the_operator_has_looked(main, application, timeline):
    kubernetes, login = main.kubernetes, f"--user={create_user(main, 'direct')}"
    pod = (f"--endpoints=https://{main.member_endpoint('main-0')}", "--cacert=/etc/kvcluster/client/ca.crt")
    application.kvctl(*pod, login, "put", "/shop/allowed", "1")

    def is_held() -> bool:
        with pytest.raises(CommandFailedError) as refusal:
            application.kvctl(*pod, login, "--command-timeout=5s", "put", "/shop/deleted", "1")
        return "has not checked this user" in refusal.value.output

    with timeline.step("a pod starts with a deleted KVUser, and the operator does nothing") as notes:
        change(main, hibernated=True)
        wait_for_reason(main, "Hibernated")
        kubernetes.kubectl("delete", "kvuser", "direct")
        change(main, paused=True)
        eventually("it is paused", lambda: main.condition("Paused").get("status") == "True", 60)
        kubernetes.kubectl("scale", "statefulset", "main", "--replicas=1")
        eventually("the member holds the user back", is_held, 180)
        change(main, paused=False, hibernated=False)
        assert writes_until_refused(application, *pod, login) == 0
        main.wait_settled(1, 120)
        application.check(notes)


def test_a_restore_brings_no_deleted_user_back(main, application, bucket, timeline):
    kubernetes, login = main.kubernetes, f"--user={create_user(main, 'former')}"
    change(main, backup={"target": {"s3": bucket}})
    eventually("a backup exists", lambda: main.resource()["status"].get("backup", {}).get("latestTime"), 240)
    shown = main.resource()["status"]["backup"]
    change(main, backup=None)
    eventually("the archiver is gone", lambda: not kubernetes.find("pod", "main-archiver-0"), 120)
    kubernetes.kubectl("delete", "kvuser", "former")
    with timeline.step("... or before a restore to an earlier time") as notes:
        earlier = Cluster(kubernetes=kubernetes, name="earlier")
        restore = {"archive": {"s3": bucket, "folder": shown["folder"]}}
        earlier.create(
            replicas=1,
            storage={"size": "1Gi"},
            auth={"secretName": "main-root"},
            bootstrap={"restore": restore},
        )
        assert writes_until_refused(application, f"--endpoints=http://{earlier.endpoint}", login) == 0
        earlier.wait_settled(1, 120)
        application.check(notes)
    assert "kvuser:former" in kubernetes.kubectl(
        "get", "events", "--field-selector=involvedObject.name=earlier"
    )
    kubernetes.kubectl("delete", "kvcluster", "earlier", "--wait=false")


def test_a_running_client_gets_through_a_switch(main, application, timeline):
    kubernetes, standby = main.kubernetes, create_standby(main)
    application.start()  # with new counts
    restarts = application.restarts()
    kubernetes.patch("kvuser", "shop", {"spec": {"clusterRef": {"name": standby.name}}})
    eventually(
        "the move is pending",
        lambda: condition(kubernetes.get("kvuser", "shop"), "Ready")["reason"] == "MovePending",
        60,
    )
    with timeline.step("a planned switch under a running client") as notes:
        change(standby, follow={"promote": "Switch"})
        eventually("it is promoted", lambda: standby.condition("Following")["reason"] == "Promoted", 180)
        wait_for_reason(main, "Switched")
        found = application.check(notes)
        notes.append(f"longest pause {found['pause_s']} s")
    assert (found["failed"], found["has_lease"], application.restarts()) == (0, True, restarts)
    assert application.check([])["watched"] >= found["written"]


@pytest.mark.alone
def test_the_namespace_can_be_deleted_without_the_operator(main, release, timeline):
    kubernetes = main.kubernetes
    release.uninstall()
    try:
        print(kubernetes.kubectl("get", "kvclusters,kvusers"))
        with timeline.step("helm uninstall, then a namespace with a KVUser is deleted"):
            kubernetes.kubectl("delete", "namespace", kubernetes.namespace, timeout_s=240)
        assert kubernetes.find("namespace", kubernetes.namespace) is None
    finally:
        release.install()
