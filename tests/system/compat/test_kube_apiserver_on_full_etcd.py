"""What Kubernetes can still do when one kind has filled etcd.  The guide to quotas reports the result."""

import json
import subprocess
from pathlib import Path

import pytest
from kvtest.etcd_versions import Etcd
from kvtest.operator.apiserver import BINARIES, binaries_present, running_api_server
from kvtest.waiting import DEADLINE_S

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
FULL = "etcdserver: mvcc: database space exceeded"

pytestmark = [
    pytest.mark.skipif(
        not binaries_present(), reason="no kube-apiserver: `tests/tools/kube/kube build` makes one"
    ),
    pytest.mark.nightly,
    pytest.mark.timeout(400),
]


def test_one_kind_stops_all_writes(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    etcd = Etcd("etcd37").member("etcd", tmp_path)
    etcd.flags["quota-backend-bytes"] = str(8 * 2**20)
    etcd.start()
    request.addfinalizer(etcd.kill)
    etcd.wait_serving()
    with running_api_server([etcd.client_url]) as api:

        def kubectl(*arguments: str) -> str:
            flags = f"--kubeconfig={api.kubeconfig()}", f"--cache-dir={tmp_path / 'cache'}"
            command = [BINARIES / "kubectl", *flags, *arguments]
            done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
            print("kubectl", *arguments, "->", done.stdout, done.stderr)
            return done.stdout + done.stderr

        def create(name: str, *finalizers: str) -> int:
            body = {"metadata": {"name": name, "finalizers": finalizers}, "data": {"a": "x" * 200_000}}
            return api.request("POST", CONFIG_MAPS, body)[0]

        assert create("kept", "example.com/keep") == 201
        assert any(create(f"junk-{number}") != 201 for number in range(200))
        no_finalizers = json.dumps({"metadata": {"finalizers": None}})
        answers = {
            "create": kubectl("create", "configmap", "more"),
            "other kind": kubectl("create", "deployment", "web", "--image=web"),
            "delete with finalizer": kubectl("delete", "configmap", "kept", "--wait=false"),
            "remove finalizer": kubectl("patch", "configmap", "kept", "--type=merge", "-p", no_finalizers),
            "delete": kubectl("delete", "configmap", "junk-0", "--wait=false"),
            "create afterwards": kubectl("create", "configmap", "more"),
        }
        assert [step for step, answer in answers.items() if FULL not in answer] == ["delete"]
        assert api.request("GET", f"{CONFIG_MAPS}/junk-0")[0] == 404
