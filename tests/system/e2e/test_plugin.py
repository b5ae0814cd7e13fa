"""Each command of `kubectl kv`, with TLS and authentication. The guide's ``demo`` is ``vault``."""

import base64
import json
import re
import signal
import tarfile
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.copies import copy_volume
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.timeline import Timeline
from kvtest.plugin import Plugin
from kvtest.terminal import in_terminal
from kvtest.waiting import wait_until

SECURED = {"tls": {"managed": True}, "auth": {"managed": True}}
PASSING = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
VAULT = ("-c", "vault")


def resource(kind: str, name: str, spec: JsonObject, version: str = "kvcluster.dev/v1beta1") -> JsonObject:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def claim(name: str) -> JsonObject:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return resource("PersistentVolumeClaim", name, spec, "v1")


@pytest.fixture(scope="module")
def vault(workload: Kubernetes, timeline: Timeline) -> Iterator[Cluster]:
    cluster = Cluster(kubernetes=workload, name="vault")
    permissions = [{"prefix": "/till/", "access": "ReadWrite"}]
    with timeline.step("KVCluster with TLS and authentication, for the plugin"):
        cluster.create(replicas=3, storage=PASSING, **SECURED)
        workload.apply(
            resource("KVUser", "till", {"clusterRef": {"name": "vault"}, "permissions": permissions})
        )
        cluster.wait_settled(3, 300)
        workload.kubectl("wait", "kvuser/till", "--for=condition=Ready", "--timeout=50s")
    yield cluster
    workload.kubectl("delete", "kvuser/till", "kvcluster/vault", "--wait=false")


@pytest.fixture(scope="module")
def kv(workload: Kubernetes, tmp_path_factory: pytest.TempPathFactory) -> Plugin:
    """The plugin, with a kubeconfig whose namespace is the cluster's."""
    folder = tmp_path_factory.mktemp("plugin")
    config = json.loads(workload.kubectl("config", "view", "--minify", "--flatten", "-o", "json"))
    config["contexts"][0]["context"]["namespace"] = workload.namespace
    (folder / "kubeconfig").write_text(json.dumps(config))
    return Plugin(folder, folder / "kubeconfig")


@pytest.fixture
def other(workload: Kubernetes, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The name for a second cluster, which is deleted afterwards."""
    cluster = Cluster(kubernetes=workload, name=request.param)
    yield cluster
    workload.kubectl("delete", "kvcluster", cluster.name, "--ignore-not-found", "--wait=false")


def named(name: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("other", [name], indirect=True)


def follow_guide(kv: Plugin, command: str) -> str:
    """Run the guide's block that begins with this command."""
    guide = (one.text for one in blocks("sh") if one.document == "docs/guides/kubectl-kv.md")
    (text,) = (one for one in guide if one.startswith(f"kubectl kv {command} "))
    done = kv.shell(
        text.replace("demo", "vault").replace("shop", "till").replace("//backups", "//vault-files")
    )
    assert done.code == 0, done.error_text
    return done.text


def value(kv: Plugin, key: str, cluster: str = "vault") -> str:
    return kv("get", key, "--print-value-only", "-c", cluster).strip()


def ids(cluster: Cluster) -> dict[str, str]:
    return {one["name"]: one["id"] for one in cluster.resource()["status"]["members"]}


def wait_for_reason(cluster: Cluster, reason: str) -> None:
    eventually(f"{cluster.name} is {reason}", lambda: cluster.condition("Ready").get("reason") == reason, 240)


def test_status_fits_on_one_screen(kv: Plugin, vault: Cluster):
    # On a busy machine, a node may have been unready when the pods were placed.
    is_spread = len({pod["spec"]["nodeName"] for pod in vault.pods().values()}) == 3
    survives = "Survives   the loss of any one node" if is_spread else "Survives   nothing"

    def with_all_answers() -> list[str] | None:
        # Only the members know their revision. On a busy machine, one may answer too late.
        lines = follow_guide(kv, "status").splitlines()
        answers = sum(bool(re.match(r"vault-\d +\w+ +\w+ +\d+ ", line)) for line in lines)
        is_true = (
            any(line.startswith(survives) for line in lines) and ("Problems   none" in lines) == is_spread
        )
        return lines if answers == 3 and is_true else None

    lines = eventually("all members answer", with_all_answers, 120)
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert "vault serves" in lines[0]
    assert "At risk    all writes, if its volumes are lost" in lines
    assert any(line.endswith("; the operator runs") for line in lines)
    assert lines[1].endswith("TLS, authentication")
    assert any(re.match(r"server +vault-server-tls +in \d+ ", line) for line in lines)


def test_keys_are_reached_as_root_and_as_a_kvuser(kv: Plugin, vault: Cluster):
    output = follow_guide(kv, "put")
    assert output.count("/till/greeting\nhello\n") == 2
    assert "vault-2" in output
    assert (kv.folder / "vault.snapshot").stat().st_size
    assert "permission denied" in kv.error("put", "/other", "1", "--kvuser", "till")


async def test_the_console_reaches_every_member(kv: Plugin, vault: Cluster):
    with kv.running("ui", *VAULT) as console:
        address, _, token = console.line().partition("/?")
        async with (
            aiohttp.ClientSession() as browser,
            browser.ws_connect(f"{address}/api?{token}", origin=address) as socket,
        ):
            await socket.send_json({"id": 1, "call": "hello"})
            assert (await socket.receive_json())["answer"]["user"] == "root"
            await socket.send_json({"id": 2, "call": "overview"})
            while True:
                answer = (await socket.receive_json()).get("answer", {})
                roles = sorted(one["role"] for one in answer.get("members", ()))
                if roles == ["follower", "follower", "leader"] and answer["samples"]:
                    break
        console.process.send_signal(signal.SIGINT)
        assert console.process.wait(60) == 0


def test_a_report_has_no_secrets_keys_or_values(kv: Plugin, vault: Cluster):
    kv("put", "/till/private-key-name", "private-value", *VAULT)
    follow_guide(kv, "report")
    with tarfile.open(kv.folder / "report.tar.gz") as bundle:
        files = {one.name.partition("/")[2]: bundle.extractfile(one).read() for one in bundle}
    assert {"status.txt", "objects/kvcluster.yaml", "objects/pods.yaml", "objects/events.yaml"} <= set(files)
    assert b'"msg"' in files["logs/vault-0-kvnode.log"]
    assert any(b"/vault" in text for name, text in files.items() if name.endswith("-operator.log"))
    private = [b"/till/", b"private-key-name", b"private-value", b"-----BEGIN"]
    for secret in vault.kubernetes.list("secrets"):
        if not secret["metadata"]["name"].startswith(("vault-", "till")):
            continue
        for key in {"password", "tls.key", "ca.key"} & set(secret.get("data", ())):
            private += [secret["data"][key].encode(), base64.b64decode(secret["data"][key])]
    assert not [
        (name, one) for name, text in files.items() for one in private if len(one) > 5 and one in text
    ]


@pytest.mark.nightly
def test_the_other_commands_of_kvctl_work(kv: Plugin, vault: Cluster):
    lease = kv("lease", "grant", "600", *VAULT).split()[1]
    for command in (
        f"put leased 1 --lease {lease}",
        f"lease revoke {lease}",
        "del leased",
        "auth status",
        "user list",
        "role list",
        "alarm list",
        "endpoint health --cluster",
        "endpoint status --cluster",
        "endpoint hashkv --cluster",
        "defrag --cluster",
        "compaction 2",
        "get leased --endpoints vault-1",
        "get leased --debug",
    ):
        kv(*command.split(), *VAULT)
    assert kv("lock", "job", *VAULT, "--", "echo", "held").endswith("held\n")
    assert "double dash" in kv.error("lock", "job", "true", *VAULT)
    assert "SUCCESS" in kv.shell("printf '\\nput a b\\n\\n\\n' | kubectl kv txn -c vault").text
    members = json.loads(kv("status", "vault", "-o", "json"))["members"]
    follower = next(one for one in members if one["role"] != "Leader")
    assert "transferred" in kv("move-leader", follower["id"], *VAULT)
    with kv.running("elect", "boss", "me", *VAULT) as election:
        assert election.line().startswith("boss/")
    assert "authentication failed" in kv.error("get", "a", "--user", "till:wrong", *VAULT)


@pytest.mark.nightly
def test_a_developer_needs_only_the_rights_in_the_guide(kv: Plugin, vault: Cluster):
    rights = {
        "cluster": "--verb=get --resource=kvclusters,kvusers",
        "pods": "--verb=get,list --resource=pods",
        "forward": "--verb=get,create --resource=pods/portforward",
        "secret": "--verb=get --resource=secrets --resource-name=till",
    }
    for name, rule in rights.items():
        vault.kubernetes.kubectl("create", "role", f"dev-{name}", *rule.split())
        vault.kubernetes.kubectl("create", "rolebinding", f"dev-{name}", f"--role=dev-{name}", "--user=dev")
    eventually(
        "the rights hold", lambda: not kv.run("put", "/till/a", "1", "--kvuser=till", "--as=dev").code, 60
    )
    assert "use --kvuser" in kv.error("get", "/till/a", "--as=dev", *VAULT)
    assert "no permission" in " ".join(kv("status", "vault", "--as=dev").split())
    assert "forbidden" in kv.error("hibernate", "vault", "--yes", "--as=dev")


@pytest.mark.nightly
def test_a_watch_outlives_a_restart_of_all_members(kv: Plugin, vault: Cluster, timeline: Timeline):
    pods = vault.pod_uids()
    revision = json.loads(kv("put", "watched", "before", "-w", "json", *VAULT))["header"]["revision"]
    with kv.running("watch", "watched", f"--rev={revision}", *VAULT) as watch:
        assert [watch.line() for _ in range(3)] == ["PUT", "watched", "before"]
        with timeline.step("kubectl kv restart"):
            kv("restart", "vault")
        assert not pods & vault.pod_uids()
        kv("put", "watched", "after", *VAULT)
        assert [watch.line() for _ in range(3)] == ["PUT", "watched", "after"]
        forwards = children(watch.process.pid)
    wait_until(lambda: not any(map(runs, forwards)), what="the port-forwards end with the killed plugin")
    assert forwards


def children(pid: int) -> list[int]:
    stats = {int(path.parent.name): stat(path) for path in Path("/proc").glob("[0-9]*/stat")}
    return [child for child, fields in stats.items() if fields[1:2] == [str(pid)]]


def runs(pid: int) -> bool:
    return stat(Path(f"/proc/{pid}/stat"))[:1] not in ([], ["Z"])


def stat(path: Path) -> list[str]:
    """A process's state, parent and so on; empty if it is gone."""
    try:
        return path.read_text().rpartition(")")[2].split()
    except OSError:
        return []


@pytest.mark.nightly
def test_a_member_is_replaced(kv: Plugin, vault: Cluster, timeline: Timeline):
    before = ids(vault)
    with timeline.step("kubectl kv replace"):
        output = follow_guide(kv, "replace")
    after = ids(vault)
    assert [name for name in before if before[name] != after[name]] == ["vault-1"]
    assert after["vault-1"] in output
    vault.wait_settled(3, 120)


@pytest.mark.nightly
def test_a_cluster_hibernates_and_wakes(kv: Plugin, vault: Cluster, timeline: Timeline):
    kv("put", "sleep", "kept", *VAULT)
    settings = [f"{name}={kv.environment[name]}" for name in ("PATH", "KUBECONFIG", "KUBECACHEDIR")]
    command = ["env", *settings, "kubectl", "kv", "hibernate", "vault"]
    with timeline.step("kubectl kv hibernate"), in_terminal(command) as terminal:
        wait_until(lambda: "type the cluster's name" in terminal.text, what="it asks")
        terminal.type("vault\n")
        assert terminal.process.wait(240) == 0, terminal.text
    assert not vault.pods()
    assert "kubectl kv wake vault" in kv.error("get", "sleep", *VAULT)
    assert "doesn't serve: Hibernated" in kv.run("status", "vault").text
    with timeline.step("kubectl kv wake"):
        kv("wake", "vault")
    assert value(kv, "sleep") == "kept"
    vault.wait_settled(3, 120)


@pytest.mark.nightly
@named("vault-restored")
def test_a_snapshot_is_taken_and_restored(kv: Plugin, vault: Cluster, other: Cluster, timeline: Timeline):
    vault.kubernetes.apply(claim("vault-files"))
    kv("put", "saved", "first", *VAULT)
    with timeline.step("kubectl kv backup"):
        assert "pvc://vault-files/" in follow_guide(kv, "backup")
    kv("put", "saved", "second", *VAULT)
    assert "pvc://vault-files/" in kv("backup", "vault")
    kv("put", "saved", "too late", *VAULT)
    with timeline.step("kubectl kv restore"):
        follow_guide(kv, "restore")
    assert value(kv, "saved", other.name) == "second"
    assert "true" in kv("auth", "status", "-c", other.name)


@pytest.mark.nightly
@named("plain-restored")
def test_a_cluster_without_tls_is_restored_with_its_password(kv: Plugin, other: Cluster):
    plain = Cluster(kubernetes=other.kubernetes, name="plain")
    plain.create(replicas=1, storage=PASSING, auth={"managed": True})
    plain.kubernetes.apply(claim("plain-files"))
    plain.wait_settled(1, 180)
    kv("put", "saved", "plain", "-c", "plain")
    kv("backup", "plain", "--to", "pvc://plain-files/folder", "--name", "plain-one")
    kv("restore", other.name, "--snapshot", "plain-one", "--timeout=4m")
    assert value(kv, "saved", other.name) == "plain"
    plain.kubernetes.kubectl("delete", "kvcluster/plain", "--wait=false")


@pytest.mark.nightly
@named("heir")
def test_volumes_are_adopted_and_an_upgrade_is_retried(kv: Plugin, other: Cluster, environment):
    spec = {"replicas": 1, "storage": {"size": "1Gi"}, **SECURED}
    other.create(**spec)
    other.wait_settled(1, 180)
    kv("put", "estate", "kept", "-c", "heir")
    other.kubernetes.kubectl("delete", "kvcluster/heir", "--cascade=foreground", timeout_s=180)
    other.kubernetes.kubectl("annotate", "pvc/data-heir-0", "kvcluster.dev/claim-uid=restored", "--overwrite")
    other.create(**{**spec, "storage": PASSING})
    wait_for_reason(other, "ForeignVolume")
    assert "kubectl kv adopt heir" in kv.run("status", "heir").text
    kv("adopt", "heir", "--timeout=4m")
    assert value(kv, "estate", "heir") == "kept"

    repository, _, tag = environment.tools_image.rpartition(":")  # it has no kvnode
    other.kubernetes.patch(
        "kvcluster", "heir", {"spec": {"image": {"repository": repository}, "version": tag}}
    )
    wait_for_reason(other, "UpgradeRolledBack")
    assert "the upgrade has failed again" in kv.error("retry-upgrade", "heir", "--timeout=5m")


@pytest.mark.nightly
@named("rewound")
def test_a_revision_is_restored_from_the_archive(kv: Plugin, other: Cluster, bucket: JsonObject):
    logged = Cluster(kubernetes=other.kubernetes, name="logged")
    logged.create(
        replicas=1, storage=PASSING, backup={"continuous": True, "target": {"s3": bucket}}, **SECURED
    )
    logged.wait_settled(1, 180)
    logged.kubernetes.kubectl(
        "wait", "kvc/logged", "--for=condition=BackupReady", "--timeout=3m", timeout_s=190
    )
    revision = json.loads(kv("put", "saved", "right", "-w", "json", "-c", "logged"))["header"]["revision"]
    kv("put", "saved", "wrong", "-c", "logged")
    assert f"has revision {revision + 1}:" in kv("backup", "logged", "--timeout=3m")
    assert "restorable from" in kv("status", "logged")
    kv("restore", other.name, "-c", "logged", "--revision", str(revision), "--timeout=4m")
    assert value(kv, "saved", other.name) == "right"
    logged.kubernetes.kubectl("delete", "kvcluster/logged", "--wait=false")


@pytest.mark.nightly
@named("spare")
def test_standbys_are_promoted(kv: Plugin, other: Cluster):
    workload = other.kubernetes
    elder, forced = (Cluster(kubernetes=workload, name=name) for name in ("elder", "forced"))
    elder.create(replicas=1, storage=PASSING, **SECURED)
    elder.wait_settled(1, 180)
    data = {"username": base64.b64encode(b"root").decode()}
    data["password"] = workload.get("secret", "elder-root")["data"]["password"]
    data["ca.crt"] = workload.get("secret", "elder-server-tls")["data"]["ca.crt"]
    workload.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "elder-login"}, "data": data})
    login = {"secretName": "elder-login"}
    follow = {"endpoints": [f"https://{elder.endpoint}"], "tls": login, "auth": login, "maxPauseSeconds": 60}
    for standby in (other, forced):
        standby.create(replicas=1, storage=PASSING, follow=follow | {"passOn": False}, **SECURED)
    kv("put", "heritage", "kept", "-c", "elder")
    for standby in (other, forced):
        eventually("it follows", lambda one=standby: one.condition("Following").get("status") == "True", 240)
    assert re.search(r"Standby +Following, revision \d+", kv("status", "spare"))
    eventually(
        "it has the key", lambda: "kept" in kv("get", "heritage", "--consistency=s", "-c", "forced"), 60
    )
    assert "are lost" in kv.error("promote", "forced", "--force")
    elder.annotate("ignored-standbys", f"{workload.namespace}/forced")  # or the operator fences it
    kv("promote", "forced", "--force", "--yes", "--timeout=3m")
    kv("promote", "spare", "--yes", "--timeout=3m")
    for name in ("forced", "spare"):
        kv("put", "own", "1", "-c", name)
        assert value(kv, "heritage", name) == "kept"
    assert "was switched" in kv.error("put", "late", "1", "-c", "elder")
    workload.kubectl("delete", "kvcluster", "elder", "forced", "--wait=false")


@pytest.mark.nightly
@named("twin")
def test_a_copy_is_detached(kv: Plugin, vault: Cluster, other: Cluster, environment):
    if environment.lab is None:
        pytest.skip("only the lab can copy volumes")
    kv("put", "copied", "yes", *VAULT)
    assert kv("get", "copied", "--endpoints=vault-0", *VAULT)
    volume, copied = copy_volume(vault, vault.kubernetes.get("pvc", "data-vault-0"))
    copied["metadata"]["name"] = "data-twin-0"
    labels = copied["metadata"]["labels"]
    labels |= {label: "twin" for label, text in labels.items() if text == "vault"}
    vault.kubernetes.apply(volume, copied)
    other.create(replicas=1, storage=PASSING, **SECURED)
    wait_for_reason(other, "Copy")
    assert "kubectl kv detach twin-0" in kv.run("status", "twin").text
    kv("detach", "twin-0", "--yes", "--timeout=5m")
    assert value(kv, "copied", "twin") == "yes"
    assert other.resource()["status"]["clusterID"] != vault.resource()["status"]["clusterID"]
    vault.kubernetes.kubectl("delete", "pv", volume["metadata"]["name"], "--wait=false")


@pytest.mark.nightly
def test_a_lost_quorum_is_recovered(kv: Plugin, vault: Cluster, timeline: Timeline):
    kv("put", "survivor", "here", *VAULT)
    assert kv("get", "survivor", "--endpoints=vault-0", *VAULT)
    assert "has a quorum" in kv.error("recover", "vault-0", "--yes")
    before = ids(vault)
    vault.pause(True)  # or the operator would replace the first member before the second is lost
    vault.kubernetes.kubectl("delete", "pvc", "data-vault-1", "data-vault-2", "--wait=false")
    vault.kubernetes.kubectl("delete", "pod", "vault-1", "vault-2", timeout_s=120)
    vault.pause(False)
    advice = "kubectl kv recover vault-0"
    eventually("the status gives advice", lambda: advice in vault.condition("Available")["message"], 180)
    status = kv.run("status", "vault")
    assert (status.code, advice in status.text) == (1, True)
    assert "deletes the volumes of vault-1, vault-2" in kv.error("recover", *VAULT)
    with timeline.step("kubectl kv recover"):
        kv("recover", "--yes", *VAULT)
    assert set(ids(vault).values()) & set(before.values()) == {before["vault-0"]}
    assert value(kv, "survivor") == "here"
