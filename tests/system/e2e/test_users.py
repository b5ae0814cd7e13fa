"""The guide to users, with its own manifests and commands. Its cluster is called ``store`` here."""

import base64
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.timeline import Timeline

APPLICATION = """
import json, time
import kvclient

client, failed, pause_s, count = kvclient.Client.from_env(timeout_s=60), [], 0.0, 0
client.put("/shop/count", "0")
last_s = time.monotonic()
while True:
    print(json.dumps({"count": count, "failed": failed[:5], "pause_s": pause_s}), flush=True)
    try:
        client.put("/shop/count", str(count + 1))
        count += 1
        pause_s, last_s = max(pause_s, time.monotonic() - last_s), time.monotonic()
    except kvclient.KvClientError as error:
        failed.append(str(error))
    time.sleep(0.05)
"""

CHANGE_PASSWORD = """
import asyncio, os, sys
from kvclient.aio import Client

async def main():
    async with Client.from_env(timeout_s=50) as client:
        await client.auth.change_password(sys.argv[2], "by hand")

os.environ["KVCTL_USER"] = f"root:{sys.argv[1]}"
asyncio.run(main())
"""


def guide(language: str) -> list[str]:
    found = (one for one in blocks(language) if one.document == "docs/guides/users.md")
    return [one.text.replace("demo", "store") for one in found]


def follow_guide(kubernetes: Kubernetes, beginning: str) -> None:
    """Run the block that begins like this, and compare its output with the guide's, apart from ages."""
    pairs = zip(guide("sh"), guide("text"), strict=True)
    ((command, shown),) = (pair for pair in pairs if pair[0].startswith(f"kubectl {beginning}"))
    command = command.replace("kubectl ", f"kubectl -n {kubernetes.namespace} ")
    printed = run(("bash", "-eo", "pipefail", "-c", command), timeout_s=310)
    age = re.compile(r"\b(\d+[ms])+\b")
    assert age.sub("", printed).split() == age.sub("", shown).split()


def secret(workload: Kubernetes, name: str) -> dict[str, str]:
    return {
        key: base64.b64decode(value).decode() for key, value in workload.get("secret", name)["data"].items()
    }


def progress(workload: Kubernetes) -> JsonObject:
    return json.loads(workload.kubectl("logs", "shop", "--tail=1") or "{}")


def pod(name: str, image: str, command: list[str] | None) -> JsonObject:
    made, example = (
        restricted_pod(name, image=image, command=command, node=None),
        yaml.safe_load(guide("yaml")[1]),
    )
    made["spec"]["containers"][0] |= example["containers"][0]
    made["spec"]["volumes"] = example["volumes"]
    return made


def test_a_pod_writes_with_nothing_but_the_secret(workload: Kubernetes, environment, timeline: Timeline):
    with timeline.step("KVCluster with TLS and authentication, KVUser, and a pod's first write"):
        cluster = {"kind": "KVCluster", "metadata": {"name": "store"}, "spec": {}}
        user = yaml.safe_load(guide("yaml")[0])
        workload.apply(cluster | {"apiVersion": user["apiVersion"]}, user)
        follow_guide(workload, "wait")
        application = pod("shop", environment.node_image, ["python", "-c", APPLICATION])
        del application["spec"]["containers"][0]["env"]
        workload.apply(application, pod("shop-etcdctl", environment.tools_image, None))
        eventually("the application has written", lambda: progress(workload), 120)
    workload.kubectl("wait", "pod/shop-etcdctl", "--for=condition=Ready", "--timeout=50s")
    # The user is Ready while the cluster still grows, and `kvctl status` complains of a member that starts.
    Cluster(kubernetes=workload, name="store").wait_settled(3, 240)
    for name, program in (("shop", "kvctl"), ("shop-etcdctl", "etcdctl")):
        assert workload.execute(name, program, "put", f"/shop/{program}", "1").strip() == "OK"
        with pytest.raises(CommandFailedError, match="permission denied"):
            workload.execute(name, program, "put", "/other", "1")
    follow_guide(workload, "exec")
    follow_guide(workload, "get secret")
    assert "members answer" in workload.execute("store-0", "kvctl", "status")
    assert workload.execute("store-0", "kvctl", "put", "/other", "1").strip() == "OK"


def test_a_rotation_fails_no_request(workload: Kubernetes, timeline: Timeline):
    old = secret(workload, "shop")["password"]
    workload.patch("kvuser", "shop", {"spec": {"passwordGracePeriodSeconds": 45}})
    with_old_password = ("shop-etcdctl", "etcdctl", "get", "/shop/count")  # it is in that pod's environment
    with timeline.step("a rotation with a grace period of 45 s"), ThreadPoolExecutor(1) as thread:
        rotation = thread.submit(follow_guide, workload, "delete secret")
        eventually("the operator has acted", lambda: "Rotating" in workload.kubectl("get", "kvu", "shop"), 60)
        workload.execute(*with_old_password)
        rotation.result()
    new = secret(workload, "shop")["password"]
    with pytest.raises(CommandFailedError, match="authentication failed"):
        workload.execute(*with_old_password)
    assert workload.get("kvuser", "shop")["status"]["stalePods"] == ["shop", "shop-etcdctl"]
    count = progress(workload)["count"]
    eventually("the application goes on", lambda: progress(workload)["count"] > count + 20, 60)
    read = ("python", "-c", "print(open('/etc/kvcluster/client/password').read())")
    eventually("the pod has the new password", lambda: workload.execute("shop", *read).strip() == new, 120)
    workload.execute("shop", "kvctl", "get", "/shop/count")
    found = progress(workload)
    print(f"{found['count']} writes, longest pause {found['pause_s']:.2f} s, failed: {found['failed']}")
    assert new != old
    assert found["failed"] == []


def test_a_drifted_password_is_reset_and_shown(workload: Kubernetes):
    workload.apply(yaml.safe_load(guide("yaml")[2]))
    as_root = ("python", "-c", CHANGE_PASSWORD, secret(workload, "store-root")["password"])
    workload.execute("shop", *as_root, secret(workload, "shop")["username"])
    eventually(
        "kubectl shows it", lambda: "PasswordDriftCorrected" in workload.kubectl("get", "kvu", "shop"), 60
    )
    workload.execute("shop", *as_root, "root")
    workload.kubectl("annotate", "kvcluster/store", "look=now")  # the next pass may be 15 s off
    eventually(
        "root has its password again", lambda: "PasswordReset" in workload.kubectl("get", "events"), 120
    )
    workload.kubectl("wait", "kvuser/apiserver", "--for=condition=Ready", "--timeout=50s")
    assert "etcd-client.key" in secret(workload, "etcd-client-tls")


def test_a_team_in_another_namespace_helps_itself(workload: Kubernetes, environment, timeline: Timeline):
    team = Kubernetes(namespace="billing")
    team.kubectl("delete", "namespace", team.namespace, "--ignore-not-found", timeout_s=200)
    team.kubectl("create", "namespace", team.namespace)
    team.kubectl("create", "rolebinding", "team", "--clusterrole=edit", "--user=team")
    with timeline.step("a grant, a KVUser in another namespace, and a pod's first write"):
        cluster, user = (text.replace("databases", workload.namespace) for text in guide("yaml")[3:5])
        workload.apply(yaml.safe_load(cluster))
        eventually("the team may apply", lambda: team.kubectl("--as=team", "apply", "-f-", stdin=user), 60)
        follow_guide(team, "-n billing wait")
        program = APPLICATION.replace("/shop/", "/billing/")
        application = pod("shop", environment.node_image, ["python", "-c", program])
        del application["spec"]["containers"][0]["env"]
        application["spec"]["volumes"][0]["secret"]["secretName"] = "web"
        team.apply(application)
        eventually("the application has written", lambda: progress(team), 120)
    with pytest.raises(CommandFailedError, match="permission denied"):
        team.execute("shop", "kvctl", "get", "/shop/count")
    workload.patch("kvcluster", "store", {"spec": {"grants": None}})
    eventually("the application is refused", lambda: progress(team)["failed"], 60)
    team.kubectl("delete", "namespace", team.namespace, "--wait=false")


def test_a_narrowed_user_still_reads(workload: Kubernetes):
    follow_guide(workload, "patch kvuser")
    observed = f"{{.status.observedGeneration}}={workload.get('kvuser', 'shop')['metadata']['generation']}"
    workload.kubectl("wait", "kvuser/shop", f"--for=jsonpath={observed}", "--timeout=50s")
    assert "hello" in workload.execute("shop", "kvctl", "get", "/shop/greeting")
    with pytest.raises(CommandFailedError, match="permission denied"):
        workload.execute("shop", "kvctl", "put", "/shop/greeting", "bye")


def test_deletion_takes_the_secret_along(workload: Kubernetes):
    workload.kubectl("delete", "pod", "shop", "shop-etcdctl")
    follow_guide(workload, "delete kvuser")
    workload.kubectl("delete", "kvuser", "apiserver", "--timeout=50s")
    eventually("the Secret is gone", lambda: workload.find("secret", "shop") is None, 60)
    eventually(
        "the user is gone", lambda: "shop has lost the access" in workload.kubectl("get", "events"), 60
    )
    workload.kubectl("delete", "kvcluster", "store", "--wait=false")
