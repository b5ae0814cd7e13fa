"""A team ends a leak by deleting its Secret, while its service and its console go on. And root's way back."""

import base64
import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.release import Release, build_image
from kvtest.helm import guide_blocks
from kvtest.released.checkouts import RELEASE_0_10, unpack

pytestmark = [pytest.mark.nightly, pytest.mark.alone, pytest.mark.timeout(1800)]

TEAM = Kubernetes(namespace="billing")

SERVICE = """
import json, threading, time
import kvclient

client, failed, count, seen = kvclient.Client.from_env(timeout_s=60), [], 0, [0]

def follow():
    try:
        with client.watch("/billing/count") as changes:
            for _ in changes:
                seen[0] += 1
    except Exception as error:
        failed.append(f"watch: {error}")

threading.Thread(target=follow, daemon=True).start()
while True:
    try:
        client.put("/billing/count", str(count + 1))
        with kvclient.Client.from_env(timeout_s=60) as started_now:
            started_now.get("/billing/count")
        count += 1
    except kvclient.KvClientError as error:
        failed.append(str(error))
    print(json.dumps({"count": count, "seen": seen[0], "failed": failed[:5]}), flush=True)
    time.sleep(0.5)
"""

PAGES = """
import asyncio, json, select, sys
import aiohttp

CALLS = {"hello": {}, "folder": {"key": ""}, "usage": {"key": ""}, "leases": {}, "locks": {}, "access": {}}

async def main():
    failed, users, count = [], [], 0
    address = sys.argv[1].replace("/?", "/api?")
    async with aiohttp.ClientSession() as http, http.ws_connect(address) as socket:
        await socket.send_json({"id": 0, "call": "changes"})
        print("open", flush=True)
        while not select.select([sys.stdin], [], [], 0)[0]:
            for name, arguments in CALLS.items():
                count += 1
                await socket.send_json({"id": count, "call": name, "args": arguments})
                while True:
                    message = await socket.receive_json()
                    failed += [f"{message['id']}: {message['error']}"] if "error" in message else []
                    users += [message["answer"]["user"]] if "can_write" in message.get("answer", {}) else []
                    if message["id"] == count and "answer" not in message:
                        break
            await asyncio.sleep(0.5)
    print(json.dumps({"count": count, "failed": failed[:5], "user": users[-1]}))

asyncio.run(main())
"""

OPENS = """
import json, os, sys, tempfile
import kvclient
from kvclient.tokens import Credentials

secret, folder, opened = json.load(sys.stdin), tempfile.mkdtemp(dir="/dev/shm"), []
files = {name: os.path.join(folder, name) for name in ("ca.crt", "tls.crt", "tls.key")}
for name, path in files.items():
    with open(path, "w") as file:
        file.write(secret[name])
login = Credentials(secret["username"], secret["password"])
with_password = kvclient.TlsConfig(ca_file=files["ca.crt"]), login
pair = kvclient.TlsConfig(ca_file=files["ca.crt"], cert_file=files["tls.crt"], key_file=files["tls.key"])
for kind, (tls, credentials) in {"password": with_password, "certificate": (pair, None)}.items():
    with kvclient.Client([secret["endpoints"]], tls=tls, credentials=credentials, timeout_s=40) as client:
        for call in (lambda: client.get("/billing/count"), lambda: client.put("/billing/stolen", "1")):
            try:
                call()
                opened.append(kind)
            except (kvclient.PermissionDeniedError, kvclient.errors.AuthenticationFailedError):
                pass
print(json.dumps(sorted(set(opened))))
"""


def values_of(secret: JsonObject) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}


def opens(secret: dict[str, str]) -> list[str]:
    return json.loads(TEAM.kubectl("exec", "-i", "kv", "--", "python", "-c", OPENS, stdin=json.dumps(secret)))


def progress() -> JsonObject:
    return json.loads(TEAM.kubectl("logs", "service", "--tail=1") or "{}")


def team_pod(name: str, image: str, command: list[str]) -> JsonObject:
    pod = restricted_pod(name, image=image, command=command, node=None)
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": "web"}}]
    return pod


@contextmanager
def started(*command: str) -> Iterator["subprocess.Popen[str]"]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def rotate(image: str, name: str) -> str:
    """Run the guide's commands with the team's rights. Return the figures."""
    (commands,) = (block for block in guide_blocks("users.md", "sh") if "delete secret" in block)
    commands = commands.replace("shop", "web").replace("kubectl ", "kubectl -n billing --as=team ")
    address = re.search(r"http://\S+", TEAM.kubectl("logs", "kv"))[0]
    leaked, before = values_of(TEAM.get("secret", "web")), progress()
    kubectl = ("kubectl", "-n", TEAM.namespace)
    watch = ("get", "secret", "--field-selector=metadata.name=web", "--watch", '-o=jsonpath={.data}{"\\n"}')
    with (
        started(*kubectl, *watch) as watcher,
        started(*kubectl, "exec", "-i", "kv", "--", "python", "-c", PAGES, address) as pages,
    ):
        old = watcher.stdout.readline()
        assert pages.stdout.readline() == "open\n"
        with started("bash", "-ec", commands) as rotation:
            assert rotation.stdout.readline() == "secret/web\n"
            TEAM.apply(team_pod(name, image, ["kvctl", "put", f"/billing/{name}", "1"]))
            assert "condition met" in rotation.stdout.readline()
            assert opens(leaked) == ["certificate", "password"]
            assert rotation.wait(300) == 0
        assert opens(leaked) == []
        current = values_of(TEAM.get("secret", "web"))
        assert opens(current) == ["certificate", "password"]
        ended = progress()
        assert ended["failed"] == []
        eventually("the watch goes on", lambda: progress()["seen"] > ended["seen"] + 5, 60)
        console = json.loads(pages.communicate("stop", timeout=60)[0])
        watcher.terminate()
        contents = set(watcher.stdout) - {old}
    service = progress()
    assert [values_of({"data": json.loads(line)}) for line in contents] == [current]
    assert (service["failed"], console["failed"], console["user"]) == ([], [], current["username"])
    assert TEAM.kubectl("logs", name).split()[0] == "OK"
    writes = service["count"] - before["count"]
    return f"{writes} writes and new logins, {console['count']} calls of the console"


def test_a_rotation_fails_no_call(release: Release, workload: Kubernetes, environment, tmp_path: Path):
    if environment.lab is None:
        pytest.skip("only the lab can build the released images")
    source = unpack(RELEASE_0_10, tmp_path)
    operator = build_image(environment.lab, source, "operator")
    release.remove()
    replace(release, operator_image=operator, chart=source / "charts/kvcluster").install()
    TEAM.kubectl("delete", "namespace", TEAM.namespace, "--ignore-not-found", timeout_s=200)
    TEAM.kubectl("create", "namespace", TEAM.namespace)
    TEAM.kubectl("create", "rolebinding", "team", "--clusterrole=edit", "--user=team")
    store = Cluster(kubernetes=workload, name="shared")
    store.create(replicas=1, tls={"managed": True}, auth={"managed": True}, grants=[{"namespace": "billing"}])
    reference = {"name": store.name, "namespace": workload.namespace}
    user = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": "web"}}
    TEAM.apply(user | {"spec": {"clusterRef": reference, "passwordGracePeriodSeconds": 45}})
    TEAM.kubectl("wait", "kvuser/web", "--for=condition=Ready", "--timeout=300s", timeout_s=310)
    certificate = values_of(TEAM.get("secret", "web"))["tls.crt"]
    assert "+cert-" not in run(("openssl", "x509", "-noout", "-subject"), stdin=certificate, timeout_s=30)

    release.upgrade()
    eventually("the Secret is upgraded", lambda: "KVCLUSTER_HOST" in TEAM.get("secret", "web")["data"], 120)
    assert values_of(TEAM.get("secret", "web"))["tls.crt"] == certificate
    (console,) = (text for text in guide_blocks("users.md", "yaml") if "kind: Pod" in text)
    image = environment.node_image
    TEAM.apply(yaml.safe_load(console.replace("MEMBERS_IMAGE", image)))
    TEAM.apply(team_pod("service", image, ["python", "-c", SERVICE]))
    eventually("the service has written", lambda: progress().get("seen"), 180)
    eventually("the console runs", lambda: "token=" in TEAM.kubectl("logs", "kv"), 120)
    print("with the Secret from 0.10.0:", rotate(image, "first"))
    print("with its successor:", rotate(image, "second"))
    TEAM.kubectl("delete", "namespace", TEAM.namespace, "--wait=false")
    workload.kubectl("delete", "kvcluster", store.name, "--wait=false")


def test_the_status_leads_back_in_after_the_loss_of_roots_secrets(release: Release, workload: Kubernetes):
    store, commands = Cluster(kubernetes=workload, name="plain"), []
    store.create(replicas=3, tls={"managed": False}, auth={"managed": True})
    store.wait_settled(3, 300)
    store.pause(True)
    eventually("it is paused", lambda: store.condition("Paused").get("status") == "True", 60)
    workload.kubectl("delete", "secret", "plain-root", "plain-root-applied")
    store.pause(False)
    eventually(
        "the operator is refused", lambda: store.condition("Ready")["reason"] == "PasswordDrifted", 400
    )

    def follow_advice() -> bool:
        for remedy in store.resource()["status"].get("advice", {}).get("remedies", ())[:1]:
            if remedy["command"] not in commands:
                commands.append(remedy["command"])
                run(tuple(shlex.split(remedy["command"])), timeout_s=120)
        return store.condition("AuthenticationReady")["status"] == "True"

    eventually("the operator is back in", follow_advice, 600)
    assert [shlex.split(command)[1] for command in commands] == ["patch", "delete", "delete", "delete"]
    store.wait_settled(3, 300)
    password = values_of(workload.get("secret", "plain-root"))["password"]
    in_clear = ("/opt/kvcluster/bin/kvctl", "--endpoints=http://127.0.0.1:2379", f"--user=root:{password}")
    assert "root" in workload.execute("plain-0", "env", "-i", *in_clear, "user", "list")
    workload.kubectl("delete", "kvcluster", store.name, "--wait=false")
