"""`kubectl kv` with the real kubectl and API server. The tests answer in the operator's place."""

import io
import json
import os
import re
import select
import socket
import tarfile
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from kvoperator.manifests.metadata import short_hash
from kvoperator.model.readers import reader_labels
from kvoperator.model.requests import Answers
from kvoperator.model.status import from_timestamp
from kvoperator.plugin import waiting
from kvoperator.plugin.app import run
from kvoperator.plugin.kubectl import Json
from kvtest.operator.apiserver import BINARIES, ApiServer
from kvtest.plugin import Plugin

pytestmark = [pytest.mark.outside, pytest.mark.slow]

MERGE = "application/merge-patch+json"
ADVICE = "Applied log entries: 7 on demo-0. Then: kubectl annotate ... kvcluster.dev/recover-from=demo-0"


@dataclass
class Namespace:
    server: ApiServer
    name: str
    capsys: pytest.CaptureFixture[str]
    monkeypatch: pytest.MonkeyPatch

    def path(self, plural: str) -> str:
        group = "/apis/kvcluster.dev/v1beta1" if plural.startswith("kv") else "/api/v1"
        return f"{group}/namespaces/{self.name}/{plural}"

    def request(self, method: str, path: str, body: Json | None = None) -> Json:
        kind = MERGE if method == "PATCH" else "application/json"
        code, answer = self.server.request(method, self.path(path), body, kind)
        assert code < 300, answer
        return answer

    def create(self, kind: str, name: str, **fields: object) -> Json:
        version = "kvcluster.dev/v1beta1" if kind.startswith("KV") else "v1"
        manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
        return self.request("POST", f"{kind.lower()}s", manifest)

    def cluster(self, name: str = "demo", **spec: object) -> None:
        self.create("KVCluster", name, spec=spec)
        self.report(name)

    def report(self, name: str = "demo", *, serves: bool = True, message: str = "", **status: object) -> None:
        common = {"status": str(serves), "reason": "AllGood" if serves else "QuorumLost", "message": message}
        common["reason"] = status.pop("reason", common["reason"])
        common["lastTransitionTime"] = "2026-01-01T00:00:00Z"
        status = {
            "observedGeneration": self.live(name)["metadata"]["generation"],
            "conditions": [{"type": kind, **common} for kind in ("Ready", "Available")],
            "members": members("a", "b", "c", cluster=name),
        } | status
        self.request("PATCH", f"kvclusters/{name}/status", {"status": status})

    def live(self, name: str = "demo") -> Json:
        return self.request("GET", f"kvclusters/{name}")

    def take_request(self) -> Json:
        """Remove the annotations, as the operator does, and return them."""
        found = self.live()["metadata"].get("annotations", {})
        self.request("PATCH", "kvclusters/demo", {"metadata": {"annotations": None}})
        return found

    def kv(self, line: str, *steps: Callable[[], object], typed: str | None = None) -> tuple[int, str]:
        """Run the plugin. Each time that it pauses, the operator takes a step."""
        stdin = io.StringIO(typed)
        stdin.isatty = lambda: typed is not None
        left = list(steps)
        with self.monkeypatch.context() as patched:
            patched.setattr("sys.stdin", stdin)
            patched.setattr(waiting, "sleep", lambda _: left.pop(0)())
            code = run([*line.split(), "-n", self.name])
        printed = self.capsys.readouterr()
        assert not left, f"it has ended too early: {printed}"
        return code, printed.err + printed.out

    def succeeds(self, line: str, *steps: Callable[[], object], typed: str | None = None) -> str:
        code, text = self.kv(line, *steps, typed=typed)
        assert code == 0, text
        return text

    def fails(self, line: str, *steps: Callable[[], object], typed: str | None = None) -> str:
        code, text = self.kv(line, *steps, typed=typed)
        assert code != 0, text
        return text


def members(*ids: str, cluster: str = "demo") -> list[Json]:
    return [
        {"name": f"{cluster}-{n}", "id": one, "role": "Voter", "health": "Healthy"}
        for n, one in enumerate(ids)
    ]


@pytest.fixture
def apps(
    api_server: ApiServer, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Namespace]:
    if not (BINARIES / "kubectl").exists():
        pytest.skip("no kubectl in $KUBE_DIR/bin")
    monkeypatch.setenv("PATH", f"{BINARIES}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    monkeypatch.setenv("KUBECACHEDIR", str(api_server.directory / "cache"))
    monkeypatch.setenv("GRPC_VERBOSITY", "NONE")
    name = f"plugin-{uuid.uuid4().hex[:8]}"
    assert api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})[0] == 201
    yield Namespace(api_server, name, capsys, monkeypatch)
    # Other tests start an operator on this API server.
    for plural in ("kvclusters", "kvsnapshots", "kvusers"):
        api_server.request("DELETE", f"/apis/kvcluster.dev/v1beta1/namespaces/{name}/{plural}")


def test_a_cluster_is_never_guessed(apps: Namespace) -> None:
    assert "has no KVCluster" in apps.fails("get a")
    apps.cluster("one")
    apps.cluster("two")
    assert "has several KVClusters: one, two" in apps.fails("hibernate --yes")
    assert "has no KVCluster three. It has one, two" in apps.fails("status three")


def test_status_reads_the_lease_in_the_operators_namespace(apps: Namespace) -> None:
    now = "2026-01-01T00:00:00.000000Z"
    clock = SimpleNamespace(time=lambda: from_timestamp(now), sleep=lambda _: None)
    apps.monkeypatch.setattr("kvoperator.plugin.freshness.time", clock)
    apps.cluster()
    apps.report(operatorLease=f"default/{apps.name}", checkTime=now, survives="Zone", writesAtRisk="<30s")
    assert "doesn't serve: OperatorMissing" in apps.fails("status")
    lease = {"metadata": {"name": apps.name}, "spec": {"holderIdentity": "one", "renewTime": now}}
    assert (
        apps.server.request("POST", "/apis/coordination.k8s.io/v1/namespaces/default/leases", lease)[0] == 201
    )
    text = apps.fails("status")
    assert "; the operator runs" in text
    assert "at most the last 30s" in text


def test_credentials_go_only_to_members(apps: Namespace) -> None:
    apps.cluster()
    with socket.create_server(("127.0.0.1", 0)) as stranger:
        address = f"127.0.0.1:{stranger.getsockname()[1]}"
        assert f"{address} is not a member" in apps.fails(f"get a --endpoints {address}")
        apps.monkeypatch.setenv("ETCDCTL_ENDPOINTS", address)
        assert f"no member of {apps.name}/demo runs" in apps.fails("get a")
        assert not select.select([stranger], [], [], 0)[0]


def test_nothing_is_lost_without_the_clusters_name(apps: Namespace) -> None:
    apps.cluster()
    before = apps.live()
    assert "add --yes" in apps.fails("hibernate")
    assert "nothing was changed" in apps.fails("replace demo-1", typed="y\n")
    assert "has no member demo-7" in apps.fails("replace demo-7 --yes")
    assert "has a quorum" in apps.fails("recover demo-0 --yes")
    assert "is not a copy" in apps.fails("detach demo-0 --yes")
    assert "is not a standby" in apps.fails("promote --yes")
    assert apps.live() == before
    apps.succeeds("hibernate --no-wait", typed="demo\n")
    assert apps.live()["spec"]["hibernated"] is True


def test_no_request_is_left_waiting_in_a_paused_cluster(apps: Namespace) -> None:
    apps.cluster(paused=True)
    assert "unset spec.paused" in apps.fails("replace demo-1 --yes")
    assert apps.take_request() == {}


def test_replace_waits_until_the_new_member_votes(apps: Namespace) -> None:
    apps.cluster()

    def begin() -> None:
        assert without_tokens(apps.take_request()) == {"kvcluster.dev/replace-member": "demo-1"}
        apps.report(members=[*members("a"), {"name": "demo-1", "id": "d", "role": "Learner"}])

    text = apps.succeeds("replace demo-1 --yes", begin, lambda: apps.report(members=members("a", "d", "c")))
    assert "The new member d votes" in text


def test_a_manifest_ends_a_request_only_before_its_answer(apps: Namespace) -> None:
    name = "kvcluster.dev/replace-member"
    apps.cluster()

    def sync(**more: str) -> None:
        apps.request("PATCH", "kvclusters/demo", {"metadata": {"annotations": {name: "demo-1", **more}}})

    def answer_and_sync() -> None:
        record = Answers().adding(name, apps.take_request()[name])
        apps.report(members=members("a"))
        sync(**{"kvcluster.dev/answered": record.encode()})

    assert "somebody has changed the request" in apps.fails("replace demo-1 --yes", sync)
    steps = (answer_and_sync, lambda: apps.report(members=members("a", "d", "c")))
    assert "The new member d votes" in apps.succeeds("replace demo-1 --yes", *steps)


def test_replace_takes_a_reader_but_recover_and_detach_do_not(apps: Namespace) -> None:
    def report(**reader: object) -> None:
        apps.report(members=members("a"), readers={"members": [{"name": "demo-reader-0", **reader}]})

    def has_begun() -> None:
        assert apps.request("GET", "pods")["items"] == []
        report(ready=True)

    apps.cluster(readers=1)
    apps.create("Pod", "demo-reader-0", spec={"containers": [{"name": "kvnode", "image": "node"}]})
    report(id="r", ready=True)
    assert "nothing was changed" in apps.fails("replace demo-reader-0")
    assert "its members are demo-0, demo-reader-0" in apps.fails("replace demo-reader-1 -c demo --yes")
    for command in ("recover", "detach"):
        assert "Name a voter" in apps.fails(f"{command} demo-reader-0 --yes")
    steps = (has_begun, lambda: report(id="s", ready=False), lambda: report(id="s", ready=True))
    assert "The new reader s serves" in apps.succeeds("replace demo-reader-0 --yes", *steps)

    apps.cluster("demo-reader")
    apps.succeeds("replace demo-reader-0 --yes --no-wait")
    assert apps.live("demo-reader")["metadata"]["annotations"]["kvcluster.dev/replace-member"].startswith(
        "demo-reader-0/"
    )


def without_tokens(request: Json) -> Json:
    return {key: value.partition("/")[0] for key, value in request.items()}


def test_recover_takes_the_advised_member_and_reports_a_refusal(apps: Namespace) -> None:
    apps.cluster()
    advice = {"recoverFrom": "demo-0", "appliedEntries": {"demo-0": 9}}
    apps.report(serves=False, message=ADVICE, advice=advice)

    def refuse() -> None:
        asked = apps.take_request()
        assert without_tokens(asked) == {"kvcluster.dev/recover-from": "demo-0"}
        metadata = {"name": "refused", "annotations": asked}
        about = {"kind": "KVCluster", "namespace": apps.name, "uid": apps.live()["metadata"]["uid"]}
        message = "{}={} is refused: a quorum answers".format(*next(iter(asked.items())))
        apps.create(
            "Event", "", metadata=metadata, involvedObject=about, reason="RequestRefused", message=message
        )

    text = apps.fails("recover --yes", refuse)
    assert "deletes the volumes of demo-1, demo-2" in text
    assert re.search(r"Error: the request for demo-0/\S+ is refused: a quorum answers", text)


@pytest.mark.parametrize(
    ("command", "advice", "asked", "warning"),
    [
        (
            "recover",
            {"recoverFrom": "demo-1", "appliedEntries": {"demo-1": 9}},
            {"kvcluster.dev/recover-from": "demo-1"},
            "9 on demo-1",
        ),
        (
            "adopt",
            {"adoptVolumes": "c0ffee", "mayBeCopied": True},
            {"kvcluster.dev/adopt-volumes": "c0ffee"},
            "Use detach",
        ),
    ],
)
def test_requests_depend_on_no_wording(
    apps: Namespace, command: str, advice: Json, asked: Json, warning: str
) -> None:
    apps.cluster()
    apps.report(serves=False, reason="ForeignVolume", message=ADVICE, advice=advice)

    def refuse() -> None:
        request = apps.take_request()
        assert without_tokens(request) == asked
        about = {"kind": "KVCluster", "namespace": apps.name, "uid": apps.live()["metadata"]["uid"]}
        metadata = {"name": "refused", "annotations": request}
        apps.create(
            "Event", "", metadata=metadata, involvedObject=about, reason="RequestRefused", message="reworded"
        )

    text = apps.fails(f"{command} --yes", refuse)
    assert (warning in text, "reworded" in text) == (True, True)


def test_a_refused_switch_fails_and_can_be_tried_again(apps: Namespace) -> None:
    apps.cluster(follow={"endpoints": ["http://source.invalid:2379"]})
    assert "doesn't have all of its source's data" in apps.fails("promote --force --yes")
    apps.report(follow={"phase": "Following", "revision": 7})

    def refuse() -> None:
        refused = {
            "type": "Following",
            "status": "False",
            "reason": "SwitchRefused",
            "message": "hashes differ",
        }
        refused["observedGeneration"] = apps.live()["metadata"]["generation"]
        apps.report(conditions=[{**refused, "lastTransitionTime": "2026-01-01T00:00:00Z"}])

    assert "Error: hashes differ" in apps.fails("promote --yes", refuse)
    assert "at revision 7" in apps.succeeds(
        "promote --yes", lambda: apps.report(follow={"phase": "Promoted"})
    )
    assert apps.live()["spec"]["follow"]["promote"] == "Switch"


def managers(apps: Namespace, field: str) -> set[str]:
    entries = apps.live()["metadata"]["managedFields"]
    return {entry["manager"] for entry in entries if f'"f:{field}"' in json.dumps(entry["fieldsV1"])}


def test_a_request_is_the_plugins_own_even_if_a_manifest_has_set_it(apps: Namespace) -> None:
    """Flux removes the fields of kubectl, and the operator refuses a value that a manifest repeats."""
    name = "kvcluster.dev/replace-member"
    apps.create("KVCluster", "demo", metadata={"name": "demo", "annotations": {name: "demo-1"}}, spec={})
    apps.report()
    apps.succeeds("replace demo-1 --yes --no-wait")
    assert apps.live()["metadata"]["annotations"][name].startswith("demo-1/")
    assert managers(apps, name) == {"kvcluster-plugin"}


def test_a_command_fails_at_once_if_a_manifest_undoes_it(apps: Namespace) -> None:
    in_git = {"annotations": {f"kvcluster.dev/{name}": "old" for name in ("restartedAt", "backup-now")}}
    spec = {"hibernated": False, "backup": {"target": {"pvc": {"claimName": "backups"}}}}
    apps.create("KVCluster", "demo", metadata={"name": "demo", **in_git}, spec=spec)
    apps.report(backup={"lastRequest": "old"})

    def sync() -> None:
        apps.request("PATCH", "kvclusters/demo", {"metadata": in_git, "spec": spec})

    assert "undone the change of kvcluster.dev/restartedAt" in apps.fails("restart", sync)
    assert "undone the change of kvcluster.dev/backup-now" in apps.fails("backup", sync)
    assert "changed spec.hibernated back" in apps.fails("hibernate --yes", sync)


def test_a_timeout_says_how_to_withdraw_the_request(apps: Namespace) -> None:
    apps.cluster()
    text = apps.fails("replace demo-1 --yes --timeout 1ns")
    assert "the request stands" in text
    assert "kubectl annotate kvcluster demo kvcluster.dev/replace-member- " in text


def test_a_backup_becomes_a_cluster_with_the_old_settings(apps: Namespace) -> None:
    apps.cluster(replicas=5, auth={"managed": True})
    assert "Say where to store the backup" in apps.fails("backup")

    def finish() -> None:
        apps.request("PATCH", "kvsnapshots/monday/status", {"status": {"phase": "Succeeded"}})

    apps.succeeds("backup demo --to s3://bucket/a/b --credentials-secret keys --name monday", finish)
    target = apps.request("GET", "kvsnapshots/monday")["spec"]["target"]["s3"]
    assert {"bucket": "bucket", "prefix": "a/b", "credentialsSecretName": "keys"}.items() <= target.items()
    assert "A restore overwrites nothing" in apps.fails("restore demo")
    apps.succeeds("restore second --bump-revision 1000", lambda: apps.report("second"))
    spec = apps.live("second")["spec"]
    assert spec["replicas"] == 5
    assert spec["bootstrap"]["restore"] == {"snapshotRef": {"name": "monday"}, "bumpRevision": 1000}


@pytest.mark.parametrize("source", ["", "--from s3://backups/kv --folder old/demo"])
def test_a_restore_gets_the_identity_of_the_archiver(apps: Namespace, source: str) -> None:
    metadata = {"labels": {"azure.workload.identity/use": "true"}, "annotations": {"role": "backups"}}
    backup = {"target": {"s3": {"bucket": "backups"}}, "podTemplate": {"metadata": metadata}}
    apps.cluster(backup=backup, agents={"serviceAccountName": "agents"})
    apps.succeeds(f"restore second -c demo {source}", lambda: apps.report("second"))
    spec = apps.live("second")["spec"]
    restore = spec["bootstrap"]["restore"]
    assert (restore["serviceAccountName"], restore["podMetadata"]) == ("agents", metadata)
    assert "podTemplate" not in spec, "the members don't keep the access"


def test_the_archive_of_a_lost_cluster_is_restored_to_a_time(apps: Namespace) -> None:
    source = "--from pvc://files/kv --folder old/demo --encryption-secret key"
    text = apps.fails(
        f"restore second {source} --time 2026-12-24T15:02:00+01:00",
        lambda: apps.report(
            "second", serves=False, reason="RestoreFailed", message="the archive ends earlier"
        ),
    )
    assert "the restore has failed: the archive ends earlier" in text
    assert apps.live("second")["spec"]["bootstrap"]["restore"] == {
        "archive": {
            "pvc": {"claimName": "files", "path": "kv"},
            "encryption": {"secretName": "key"},
            "folder": "old/demo",
        },
        "time": "2026-12-24T14:02:00.000Z",
    }


def test_a_backup_with_authentication_gets_a_managed_password(apps: Namespace) -> None:
    apps.succeeds(
        "restore second --from pvc://files --folder old/demo --allow-earlier-users",
        lambda: apps.report("second", serves=False, reason="RestoreFailed", restore={"code": "NeedsAuth"}),
        lambda: apps.report("second", restore=None),
    )
    spec = apps.live("second")["spec"]
    assert (spec["auth"]["managed"], spec["bootstrap"]["restore"]["allowEarlierUsers"]) == (True, True)


def test_a_restore_in_place_changes_no_spec_and_reports_its_own_result(apps: Namespace) -> None:
    apps.cluster(backup={"target": {"pvc": {"claimName": "files"}}})
    apps.report(clusterID="1f", backup={"latestTime": "2020-01-01T00:00:00Z"}, restore={"phase": "Restored"})
    assert "days ago.\nWarning: later writes may be missing" in apps.succeeds("restore second --dry-run")
    assert "a time, a revision or an archive" in apps.fails("restore demo --in-place --yes")
    command = "restore demo --in-place --time 2020-01-01T00:00:00Z"
    assert "add --yes" in apps.fails(command)

    def answer(**restore: object) -> None:
        request = short_hash(apps.live()["metadata"]["annotations"]["kvcluster.dev/restore"])
        apps.report(restore={"request": request, **restore})

    def back_up() -> None:
        conditions = apps.live()["status"]["conditions"]
        conditions.append({**conditions[0], "type": "BackupReady"})
        apps.report(clusterID="2f", backup={"folder": "apps/demo/2f"}, conditions=conditions)

    assert "not restored: no room" in apps.fails(
        f"{command} -y", lambda: answer(phase="Failed", error="no room")
    )
    result = {"time": "2020-01-01T00:00:00Z", "revision": 9, "savedArchive": "1f", "savedRevision": 5}
    text = apps.succeeds(f"{command} -y", lambda: answer(phase="Restored", **result), back_up)
    assert "restore demo --in-place --archive 1f" in text
    assert apps.live()["metadata"]["generation"] == 1


def test_a_restore_is_refused_in_a_gap_and_if_its_generation_is_open(apps: Namespace) -> None:
    apps.cluster(backup={"target": {"pvc": {"claimName": "files"}}})
    gap = {"from": "2026-12-24T14:01:00Z", "to": "2026-12-24T14:03:00Z"}
    apps.report(backup={"folder": "apps/demo/1f", "generation": 2, "gaps": [gap]})
    assert "Choose one with --generation" in apps.fails("restore second -c demo")
    assert f"{gap['from']}, {gap['to']}" in apps.fails("restore second -c demo --time 2026-12-24T14:02:00Z")
    assert "apps/demo/1f/generation-1" in apps.succeeds("restore second -c demo --generation 1 --dry-run")


def test_a_report_is_private_and_overwrites_nothing(apps: Namespace, tmp_path: Path) -> None:
    apps.cluster()
    permissions = [{"prefix": "/hidden/", "access": "Read"}]
    apps.create("KVUser", "shop", spec={"clusterRef": {"name": "demo"}, "permissions": permissions})
    reader = {"name": "demo-reader-0", "labels": reader_labels("demo")}
    apps.create("Pod", "", metadata=reader, spec={"containers": [{"name": "kvnode", "image": "node"}]})
    file = tmp_path / "report.tar.gz"
    apps.succeeds(f"report -f {file} --operator-namespace {apps.name}")
    assert "File exists" in apps.fails(f"report -f {file}")
    assert file.stat().st_mode & 0o077 == 0
    with tarfile.open(file) as bundle:
        files = {one.name.partition("/")[2]: bundle.extractfile(one).read() for one in bundle}
    assert yaml.safe_load(files["objects/kvusers.yaml"])["metadata"]["name"] == "shop"
    assert yaml.safe_load(files["objects/pods.yaml"])["metadata"]["name"] == "demo-reader-0"
    assert json.loads(files["status.json"])["serves"] is False, "no voter has a pod"
    assert not any(b"hidden" in text for text in files.values())


def test_kubectl_finds_the_plugin_and_its_completer(apps: Namespace, tmp_path: Path) -> None:
    apps.cluster()
    readers = {"members": [{"name": "demo-reader-0", "ready": False}]}
    apps.report(serves=False, message="demo-1 and demo-2 don't run", readers=readers)
    kv = Plugin(tmp_path, apps.server.kubeconfig())
    status = kv.run("status", "-n", apps.name)
    assert status.code == 1
    assert "! QuorumLost: demo-1 and demo-2 don't run" in status.text
    offered = kv.shell(f"kubectl __complete kv replace -n {apps.name} --request-timeout=60s dem").text
    assert offered.split() == ["demo-0", "demo-1", "demo-2", "demo-reader-0", ":4"]
