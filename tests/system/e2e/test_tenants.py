"""Two teams with the role `edit` share a cluster, and each runs service.py. test_users has the main path."""

import base64
import json
import os
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from kvtest.documents import ROOT
from kvtest.e2e.application import SECURED, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, condition, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.release import build_image
from kvtest.plugin import Plugin

pytestmark = pytest.mark.nightly

HOME = "e2e-databases"
NAMED = {"namespace": "shop", "quota": {"maxBytes": "50Ki"}}
LABELLED = {"namespaceSelector": {"matchLabels": {"kv": "main"}}, "quota": {"maxKeys": 100}}
WITHDRAWAL_S = 30
VISIT = "import urllib.request; print(urllib.request.urlopen('http://127.0.0.1:8000').read().decode())"


@dataclass(frozen=True, kw_only=True)
class Team(Kubernetes):
    """Runs kubectl as somebody who has only the role `edit` in the namespace."""

    def kubectl(self, *arguments: str, stdin: str | None = None, timeout_s: float = 60) -> str:
        return super().kubectl(f"--as={self.namespace}", *arguments, stdin=stdin, timeout_s=timeout_s)

    def add_user(self, name: str, reason: str = "AllGood", **spec: object) -> JsonObject:
        head = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": name}}
        self.apply(head | {"spec": {"clusterRef": {"name": "main", "namespace": HOME}, **spec}})
        return self.wait_for(name, reason)

    def wait_for(self, user: str, reason: str) -> JsonObject:
        eventually(
            f"{self.namespace}/{user} shows {reason}",
            lambda: condition(self.get("kvuser", user), "Ready").get("reason") == reason,
            120,
        )
        return self.get("kvuser", user)["status"]

    def start(self, name: str, image: str, *command: str) -> None:
        pod = restricted_pod(name, image=image, command=list(command), node=None)
        pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
        pod["spec"] |= {
            "volumes": [{"name": "kv", "secret": {"secretName": "web"}}],
            "restartPolicy": "Never",
        }
        self.apply(pod)

    def visit(self) -> JsonObject:
        return json.loads(eventually("it serves", lambda: self.execute("web", "python", "-c", VISIT), 120))

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.get("secret", name)["data"][key]).decode()

    def kvctl(self, *arguments: str, user: str = "") -> str:
        """What kvctl prints, also if it fails."""
        login = [f"--user={self.secret(user, 'ETCDCTL_USER')}"] if user else []
        try:
            return self.execute("web", "kvctl", "--command-timeout=20s", *login, *arguments).strip()
        except CommandFailedError as error:
            return error.output

    def is_refused(self, key: str) -> bool:
        answer = self.kvctl("put", key, "forbidden")
        assert answer != "OK"
        return "permission denied" in answer or "authentication failed" in answer


TEAMS = SHOP, SHOP2, STRANGER = [Team(namespace=name) for name in ("shop", "shop2", "stranger")]


@pytest.fixture(scope="module")
def image(environment, tmp_path_factory: pytest.TempPathFactory) -> str:
    if environment.lab is None:
        pytest.skip("only the lab can build the service's image")
    folder = tmp_path_factory.mktemp("service")
    versions = re.findall(r"^[\w.-]+==[^\\\n]+", (ROOT / "tests/requirements.txt").read_text(), re.M)
    (folder / "constraints.txt").write_text("\n".join(versions))
    (folder / "Dockerfile").write_text(Path(__file__).with_name("service.Dockerfile").read_text())
    return build_image(environment.lab, folder, "service")


@pytest.fixture(scope="module")
def main(release, bucket, image: str) -> Iterator[Cluster]:
    with own_namespace(HOME, bucket) as admin:
        names = [team.namespace for team in TEAMS]
        admin.kubectl("delete", "namespace", *names, "--ignore-not-found", timeout_s=200)
        for name in names:
            admin.kubectl("create", "namespace", name)
            admin.kubectl("create", "rolebinding", "team", "-n", name, "--clusterrole=edit", f"--user={name}")
        cluster = Cluster(kubernetes=admin, name="main")
        backup = {"continuous": True, "target": {"s3": bucket}}
        cluster.create(replicas=1, networkPolicy={"allowedClients": []}, backup=backup, **SECURED)
        cluster.wait_settled(1, 240)
        grant(cluster)
        for team in (SHOP, SHOP2):
            team.add_user("web")
            service = (ROOT / "docs/examples/service.py").read_text()
            team.start("web", image, "python", "-c", f"{service}\nimport uvicorn; uvicorn.run(app)")
            team.visit()
        # The grants have opened the network. Without its grant, shop2 must reach the member to be refused.
        by_name = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": SHOP2.namespace}}}
        change(cluster, networkPolicy={"allowedClients": [by_name]})
        yield cluster
        print(admin.kubectl("get", "kvusers", "-A", "-o", "wide"))
        admin.kubectl("delete", "namespace", *names, "--ignore-not-found", "--wait=false")


@pytest.fixture
def granted(main: Cluster) -> None:
    grant(main)
    for team in (SHOP, SHOP2):
        eventually(
            "it may write", lambda team=team: team.kvctl("put", f"/{team.namespace}/key", "kept") == "OK", 120
        )


@pytest.fixture
def kv(tmp_path: Path) -> Plugin:
    return Plugin(tmp_path, Path(os.environ["KUBECONFIG"]))


def change(cluster: Cluster, **spec: object) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": spec})


def grant(cluster: Cluster) -> None:
    cluster.kubernetes.kubectl("label", "namespace", "shop2", "kv=main")
    change(cluster, grants=[NAMED, LABELLED])


def narrow_shop(cluster: Cluster) -> None:
    change(cluster, grants=[NAMED | {"prefix": "/shop/web/"}, LABELLED])


def withdraw_shop2(cluster: Cluster) -> None:
    cluster.kubernetes.kubectl("label", "namespace", "shop2", "kv-")


def hibernate(cluster: Cluster) -> None:
    change(cluster, hibernated=True)
    eventually("it sleeps", lambda: cluster.condition("Ready").get("reason") == "Hibernated", 120)


def as_root(cluster: Cluster, *arguments: str) -> list[str]:
    return cluster.kubernetes.execute("main-0", "kvctl", *arguments).split()


def assert_access_has_ended(cluster: Cluster) -> None:
    eventually("both are refused", lambda: SHOP.is_refused("/shop/key") & SHOP2.is_refused("/shop2/key"), 240)
    eventually("the rest works", lambda: SHOP.kvctl("put", "/shop/web/key", "1") == "OK", 120)
    for key in ("/shop/key", "/shop2/key"):
        assert as_root(cluster, "get", key) == [key, "kept"]


def test_each_team_runs_its_service_and_the_owner_sees_both(main: Cluster, granted, kv: Plugin):
    assert SHOP.kvctl("put", "/shop/settings/greeting", "Hi") == "OK"
    visits = SHOP2.visit()["visits"]
    eventually("the setting arrives", lambda: SHOP.visit()["greeting"] == "Hi", 60)
    page = SHOP2.visit()
    assert (page["greeting"], page["visits"], len(page["peers"])) == ("Hello", visits + 1, 1)
    print(screen := kv("status", "main", "-n", HOME))
    assert "shop2 has /shop2/: shop2/web" in screen
    assert "in another namespace" in str(kv.run("get", "/shop/key", "--kvuser=web", "-n", "shop"))
    rules = main.kubernetes.get("networkpolicy", "main-peers")["spec"]["ingress"]
    assert {"namespaceSelector": LABELLED["namespaceSelector"]} in rules[1]["from"]


def test_a_new_certificate_reaches_the_team(main: Cluster, granted):
    before = SHOP.secret("web", "tls.crt")
    change(main, tls={"certificateLifetimeSeconds": 86400})
    eventually("it is renewed", lambda: SHOP.secret("web", "tls.crt") != before, 60)
    SHOP.kubectl("annotate", "pod", "web", "refresh=now")  # the kubelet then updates the files at once
    eventually(
        "the pod has it", lambda: SHOP.execute("web", "cat", "/etc/kvcluster/client/tls.crt") != before, 120
    )
    assert SHOP.kvctl("put", "/shop/key", "kept") == "OK"
    assert SHOP.visit()["visits"]


def test_a_team_gets_nothing_outside_its_prefix(granted):
    asked = [{"prefix": prefix, "access": "ReadWrite"} for prefix in ("", "/shop", "/shop2/")]
    SHOP.add_user("wide", "NotAllowed", permissions=asked)
    assert SHOP.kvctl("put", "/shop/key", "kept", user="wide") == "OK"
    for command in ("put /shop2/key 1", "get /shop --prefix", "del /shop/ --from-key"):
        assert "permission denied" in SHOP.kvctl(*command.split(), user="wide")


def test_a_team_cannot_raise_or_remove_its_quota(granted):
    SHOP.add_user(
        "big",
        "QuotaNotSet",
        quotas=[{"prefix": prefix, "maxBytes": "1Gi"} for prefix in ("/shop/", "/shop/big/")],
    )
    assert "permission denied" in SHOP.kvctl("quota", "delete", "/shop/")
    assert "its limit is" in SHOP.kvctl("put", "/shop/big/1", "x" * 60_000, user="big")
    with pytest.raises(CommandFailedError, match="forbidden"):
        SHOP.kubectl("patch", "kvcluster", "main", "-n", HOME, "--type=merge", "-p", '{"spec":{"grants":[]}}')


def test_a_team_cannot_become_or_remove_another_user(main: Cluster, granted):
    as_root(main, "user", "add", "alice:hers")
    assert SHOP.add_user("alice")["username"] == "shop/alice"
    SHOP.add_user("twin", "UsernameTaken", username="web")
    SHOP.add_user("password", "PasswordInvalid", passwordSecretRef={"name": "main-root"})
    SHOP.add_user("certificate", "CertificateMissing", certificateSecretRef={"name": "main-operator-tls"})
    with pytest.raises(CommandFailedError, match=r"spec\.username"):
        SHOP.add_user("other", username="shop2/web")
    SHOP.kubectl("delete", "kvuser", "alice", "twin", "password", "certificate")
    eventually("the user is gone", lambda: "shop/alice" not in as_root(main, "user", "list"), 60)
    assert {"alice", "shop/web", "shop2/web"} <= set(as_root(main, "user", "list"))


def test_without_a_grant_the_status_only_says_what_to_ask_for(main: Cluster):
    status = STRANGER.add_user("web", "NotGranted")
    assert status.keys() == {"conditions", "observedGeneration"}
    assert "grant namespace stranger access" in status["conditions"][0]["message"]
    assert STRANGER.find("secret", "web") is None
    change(main, grants=[NAMED, LABELLED, {"namespace": "stranger"}])
    STRANGER.wait_for("web", "AllGood")


@pytest.mark.parametrize(("team", "end"), [(SHOP, narrow_shop), (SHOP2, withdraw_shop2)])
def test_an_open_watch_ends_with_the_access(main: Cluster, granted, image: str, timeline, team: Team, end):
    key = f"/{team.namespace}/key"
    team.start("watch", image, "kvctl", "watch", key)
    eventually(
        "it watches", lambda: team.kvctl("put", key, "kept") and key in team.kubectl("logs", "watch"), 120
    )
    with timeline.step(f"{end.__name__}, until the watch has ended"):
        end(main)
        eventually("it ends", lambda: team.get("pod", "watch")["status"]["phase"] == "Failed", WITHDRAWAL_S)
    assert team.is_refused(key)


def test_access_that_ends_during_hibernation_never_returns(main: Cluster, granted):
    hibernate(main)
    narrow_shop(main)
    withdraw_shop2(main)
    change(main, hibernated=False)
    assert_access_has_ended(main)


def test_a_restore_of_earlier_users_brings_no_access_back(main: Cluster, granted, kv: Plugin):
    def wait_for_backup() -> int:
        revision = json.loads("".join(as_root(main, "put", "/mark", "1", "-w", "json")))["header"]["revision"]
        main.annotate("backup-now", str(time.time()))
        eventually(
            "it is saved",
            lambda: main.resource()["status"]["backup"].get("latestRevision", 0) >= revision,
            240,
        )
        return revision

    revision = wait_for_backup()
    wait_for_backup()
    narrow_shop(main)
    withdraw_shop2(main)
    eventually("the user is gone", lambda: "shop2/web" not in as_root(main, "user", "list"), 60)
    kv(
        "restore",
        "main",
        "-n",
        HOME,
        "--in-place",
        f"--revision={revision}",
        "--allow-earlier-users",
        "--yes",
    )
    assert_access_has_ended(main)


@pytest.mark.alone
def test_a_limited_operator_serves_teams_and_holds_up_no_deletion(main: Cluster, granted, release):
    admin = main.kubernetes
    release.install(f"watchNamespaces={{{HOME},shop,shop2}}", "rbac.aggregate=true")
    assert not admin.list("clusterrolebinding", "app.kubernetes.io/part-of=kvcluster")
    SHOP2.add_user("second")
    assert "forbidden" not in release.logs().lower()
    hibernate(main)
    admin.kubectl("delete", "namespace", "shop2", timeout_s=120)
    change(main, hibernated=False)
    main.wait_settled(1, 240)
    assert not [user for user in as_root(main, "user", "list") if user.startswith("shop2/")]
    eventually("the other team goes on", lambda: SHOP.kvctl("put", "/shop/key", "kept") == "OK", 120)
    admin.kubectl("delete", "kvcluster", "main", timeout_s=120)
    admin.kubectl("delete", "namespace", "shop", timeout_s=120)
    release.install()
