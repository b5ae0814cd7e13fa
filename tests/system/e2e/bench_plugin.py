"""Times the commands of `kubectl kv` on a cluster with TLS and a login, beside those of kubectl itself.

make bench NAME=plugin
"""

import statistics
import time

import pytest
from kvtest.documents import ROOT
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.production import plugin_in

ROUNDS = 5
COMMANDS = (
    "kubectl get kvcluster demo",
    "kubectl exec demo-0 -- kvctl put /app/key value",
    "kubectl kv --help",
    "kubectl kv status demo",
    "kubectl kv put /app/key value -c demo",
    "kubectl kv get /app/key -c demo",
    "kubectl kv get /app/key",
    "kubectl kv get /app/key --kvuser app",
    "kubectl kv member list -c demo",
    "kubectl kv snapshot save demo.snapshot -c demo",
    "rm -f report.tar.gz; kubectl kv report demo --file report.tar.gz",
)


@pytest.mark.timeout(900)
def test_the_commands_succeed(workload, tmp_path):
    cluster = Cluster(kubernetes=workload, name="demo")
    cluster.create(replicas=3, storage={"size": "1Gi"}, tls={"managed": True}, auth={"managed": True})
    user = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": "app"}}
    workload.apply(user | {"spec": {"clusterRef": {"name": "demo"}, "prefix": "/app/"}})
    cluster.wait_settled(3, 300)
    workload.kubectl("wait", "kvuser/app", "--for=condition=Ready", "--timeout=50s")
    plugin = plugin_in(workload, tmp_path)

    def seconds(command):
        begun_s = time.perf_counter()
        done = plugin.shell(command)
        assert done.code == 0, done.error_text
        return time.perf_counter() - begun_s

    lines = ["| command | median, s |", "|---|---|"]
    for command in COMMANDS:
        lines.append(f"| `{command}` | {statistics.median(seconds(command) for _ in range(ROUNDS)):.2f} |")
    (ROOT / "build/bench").mkdir(parents=True, exist_ok=True)
    (ROOT / "build/bench/plugin.md").write_text("\n".join(lines) + "\n")
