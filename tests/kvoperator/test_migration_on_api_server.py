"""`helm upgrade` and `helm rollback` with a real kube-apiserver. Helm changes the CRDs first."""

import pytest
import yaml
from kvoperator.cluster.migration import readable
from kvtest.documents import ROOT, blocks
from kvtest.operator import released
from kvtest.operator.apiserver import BINARIES, binaries_present, running_api_server
from kvtest.operator.installed import RefusedError, call, operator_of
from kvtest.plugin import Plugin
from kvtest.released.checkouts import unpack
from kvtest.waiting import wait_until

pytestmark = [pytest.mark.outside, pytest.mark.timeout(900)]

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
MERGE = "application/merge-patch+json"
SECRETS = {"clientSecretName": "c", "peerSecretName": "p", "operatorSecretName": "o", "peerHostName": "h"}


def saved(name, kind):
    return next(obj for obj in released.objects_of(f"ef515926-{name}") if obj["kind"] == kind)


OLD_SPEC = saved("old-names", "KVCluster")["spec"] | {"tls": {"mode": "Secret", **SECRETS}}
TERM = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "shop"}}}
OLD_SPEC["podTemplate"]["affinity"] = {
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Exists"}]}]
        }
    },
    "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [TERM]},
}


def path_of(plural, name="", version="v1beta1"):
    return f"/apis/kvcluster.dev/{version}/namespaces/default/{plural}/{name}".rstrip("/")


def create(server, kind, name, spec, version="v1beta1", query=""):
    body = {"apiVersion": f"kvcluster.dev/{version}", "kind": kind, "metadata": {"name": name}, "spec": spec}
    return server.request("POST", path_of(f"{kind.lower()}s", version=version) + query, body)


def refused_fields(schema, path=()):
    for name, field in schema.get("properties", {}).items():
        if field.get("x-kubernetes-validations", [{}])[0].get("rule") == "false":
            yield (*path, name), field
        yield from refused_fields(field, (*path, name))


def spec_schema(root):
    crd = yaml.safe_load((root / "crds/kvclusters.kvcluster.dev.yaml").read_text())
    return crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]


def paths(schema, path=()):
    for name, field in schema.get("properties", {}).items():
        yield (*path, name)
        if field.get("type") == "object":
            yield from paths(field, (*path, name))


def test_no_field_of_the_last_release_would_be_pruned(tmp_path):
    assert set(paths(spec_schema(unpack("ef515926", tmp_path)))) <= set(paths(spec_schema(ROOT)))


@pytest.mark.parametrize("validation", ["Strict", "Ignore"])
def test_each_old_name_is_refused_with_the_new_one(api_server, validation):
    samples = {"string": "1s", "integer": 1, "object": {}, "array": []}
    fields = list(refused_fields(spec_schema(ROOT)))
    assert len(fields) == 23
    assert create(api_server, "KVCluster", f"new-{validation.lower()}", {})[0] == 201
    existing = path_of("kvclusters", f"new-{validation.lower()}")
    for path, field in fields:
        spec = samples[field.get("type", "integer")]
        for name in reversed(path):
            spec = {name: spec}
        query = f"?fieldValidation={validation}"
        for code, answer in (
            create(api_server, "KVCluster", "old", spec, query=query),
            api_server.request("PATCH", existing + query, {"spec": spec}, MERGE),
        ):
            assert code == 422, path
            assert field["x-kubernetes-validations"][0]["message"] in answer["message"]
    api_server.request("DELETE", existing)


NEEDS_HELM = pytest.mark.skipif(
    not (binaries_present() and (BINARIES / "helm").exists()), reason="needs the test cluster's tools"
)


@NEEDS_HELM
def test_a_helm_release_with_the_old_version_has_a_way_out(tmp_path):
    def upgrade_store(version, spec):
        metadata = {"name": "store"}
        cluster = {"apiVersion": f"kvcluster.dev/{version}", "kind": "KVCluster", "metadata": metadata}
        (chart / "templates/cluster.yaml").write_text(yaml.safe_dump(cluster | {"spec": spec}))
        call(server, "helm", "upgrade", "--install", "store", chart)

    chart = tmp_path / "store"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: store, version: 1.0.0}")
    (way_out,) = (one.text for one in blocks("sh") if "sh.helm.release" in one.text)
    with running_api_server() as server:
        call(server, "helm", "install", "kvcluster", unpack("ef515926", tmp_path) / "charts/kvcluster")
        old_path = path_of("kvclusters", "", "v1alpha1")
        wait_until(lambda: server.request("GET", old_path)[0] == 200, what="the CRDs are served")
        upgrade_store("v1alpha1", {"replicas": 3, "image": {"tag": "0.10.0"}})
        uid = server.request("GET", path_of("kvclusters", "store"))[1]["metadata"]["uid"]
        call(server, "helm", "upgrade", "kvcluster", ROOT / "charts/kvcluster")
        wait_until(lambda: server.request("GET", old_path)[0] == 404, what="v1alpha1 is gone")
        with pytest.raises(RefusedError, match="no matches for kind"):
            upgrade_store("v1beta1", {"replicas": 3, "version": "0.10.0"})

        commands = f"cd {tmp_path}\n" + way_out.replace("RELEASE.v3", "store.v1")
        done = Plugin(tmp_path, server.kubeconfig()).shell(commands)
        assert done.code == 0, done.error_text
        upgrade_store("v1beta1", {"replicas": 5, "version": "0.10.0"})
        cluster = server.request("GET", path_of("kvclusters", "store"))[1]
        assert (cluster["metadata"]["uid"], cluster["spec"]["replicas"]) == (uid, 5)


@NEEDS_HELM
def test_objects_outlast_an_upgrade_and_a_rollback(tmp_path):
    def helm(*arguments):
        call(server, "helm", *arguments)

    def read(plural, name, version="v1beta1"):
        return server.request("GET", path_of(plural, name, version))

    def is_old_version_served():
        return all(read(plural, "", "v1alpha1")[0] == 200 for plural in ("kvclusters", "kvsnapshots"))

    def edit_and_wait(seconds):
        """Return the pod template, once the operator has seen an edit that doesn't concern the pods."""
        patch = {"spec": {"progressDeadlineSeconds": seconds}}
        code, cluster = server.request("PATCH", path_of("kvclusters", "old"), patch, MERGE)
        assert code == 200, cluster["message"]

        def is_seen():
            cluster = read("kvclusters", "old")[1]
            return cluster.get("status", {}).get("observedGeneration") == cluster["metadata"]["generation"]

        wait_until(is_seen, what="the operator has seen the edit")
        path = "/apis/apps/v1/namespaces/default/statefulsets/old"
        wait_until(lambda: server.request("GET", path)[0] == 200, what="there is a StatefulSet")
        conditions = {one["type"]: one for one in read("kvclusters", "old")[1]["status"]["conditions"]}
        assert conditions["SpecInvalid"]["status"] == "False", conditions["SpecInvalid"]
        return server.request("GET", path)[1]["spec"]["template"]

    last = unpack("ef515926", tmp_path)
    # The flag for 60m would become 1h, and there are no pods that could show that this restarts none.
    spec = OLD_SPEC | {"readers": 0}
    spec["config"] = spec["config"] | {"autoCompaction": {"mode": "Periodic", "retention": "1h"}}
    snapshot = saved("production", "KVSnapshot")
    with running_api_server() as server:
        helm("install", "kvcluster", last / "charts/kvcluster")
        wait_until(is_old_version_served, what="the CRDs are served")
        assert create(server, "KVCluster", "old", spec, "v1alpha1")[0] == 201
        assert create(server, "KVSnapshot", "daily", snapshot["spec"], "v1alpha1")[0] == 201
        status = {"status": snapshot["status"]}
        assert server.request("PATCH", path_of("kvsnapshots", "daily/status"), status, MERGE)[0] == 200

        with operator_of(last, server, tmp_path / "before.log"):
            edit_and_wait(600)
            # A cluster that has never run would get a login.
            has_run = {"status": {"clusterID": "00000000000000c1"}}
            assert server.request("PATCH", path_of("kvclusters", "old/status"), has_run, MERGE)[0] == 200
            template, stored = edit_and_wait(601), read("kvclusters", "old")[1]["spec"]
            helm("upgrade", "kvcluster", ROOT / "charts/kvcluster")
            wait_until(lambda: read("kvclusters", "", "v1alpha1")[0] == 404, what="v1alpha1 is gone")
            assert read("kvclusters", "old")[1]["spec"] == stored, "nothing is pruned"
            assert edit_and_wait(602) == template, "the old operator still works"

        with operator_of(ROOT, server, tmp_path / "upgraded.log"):
            wanted = readable({"spec": stored})["spec"] | {"progressDeadlineSeconds": 602}
            assert wanted["tls"]["client"] == {"secretName": "c"}
            wait_until(lambda: read("kvclusters", "old")[1]["spec"] == wanted, what="the spec is rewritten")
            wait_until(
                lambda: "startedAt" not in read("kvsnapshots", "daily")[1]["status"],
                what="the snapshot is rewritten",
            )
            assert edit_and_wait(603) == template
            helm("rollback", "kvcluster")
            wait_until(is_old_version_served, what="v1alpha1 is back")
            assert edit_and_wait(604) == template, "the new operator still works"

        with operator_of(last, server, tmp_path / "rolled-back.log"):
            assert edit_and_wait(605) == template

        helm("upgrade", "kvcluster", ROOT / "charts/kvcluster")
        wait_until(lambda: read("kvclusters", "", "v1alpha1")[0] == 404, what="v1alpha1 is gone")
        with operator_of(ROOT, server, tmp_path / "again.log"):
            assert edit_and_wait(606) == template
        # Without that version in the CRD, an object that is still stored in it can't be read.
        for plural, name in (("kvclusters", "old"), ("kvsnapshots", "daily")):
            crd = f"{CRDS}/{plural}.kvcluster.dev"
            assert (
                server.request("PATCH", f"{crd}/status", {"status": {"storedVersions": ["v1beta1"]}}, MERGE)[
                    0
                ]
                == 200
            )
            (version, _) = server.request("GET", crd)[1]["spec"]["versions"]
            version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["new"] = {
                "type": "string",
                "default": "x",
            }
            assert server.request("PATCH", crd, {"spec": {"versions": [version]}}, MERGE)[0] == 200
            wait_until(
                lambda p=plural, n=name: "new" in read(p, n)[1].get("spec", ()), what=f"{name} is readable"
            )
        assert read("kvsnapshots", "daily")[1]["status"]["artifact"] == snapshot["status"]["artifact"]
