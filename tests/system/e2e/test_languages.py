"""A team with the role `edit` runs programs in four languages, and its tools, through routine work."""

import re
import subprocess
import time
from urllib.request import HTTPCookieProcessor, build_opener

import pytest
import yaml
from kvtest.compat.examples import build_examples, runtime_folders
from kvtest.e2e.application import SECURED, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.helm import guide_blocks

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1000)]

HOME, TEAM = "e2e-languages", "e2e-billing"
MOUNT = "/etc/kvcluster/client"
LOCK_TTL_S = 60
PYTHON = """
import time
from kvclient import ConnectionFailedError
from kvclient.sync import Client
kv = Client.from_env(prefix=True, timeout_s=30)
while True:  # The firewall refuses a new pod until it knows it.
    try:
        kv.get("settings/step")
        break
    except ConnectionFailedError as error:
        print(error)
        time.sleep(1)
with kv.watch_prefix("settings/") as watch, kv.lock("locks/py"):
    print("locked")
    for change in watch:
        print(change.record.key, "=", change.record.text)
"""


class Team(Kubernetes):
    def kubectl(self, *arguments, **options):
        return super().kubectl(f"--as={TEAM}", *arguments, **options)

    def kvctl(self, *arguments):
        return self.execute("kv", "kvctl", "--dial-timeout=20s", "--command-timeout=20s", *arguments)

    def start(self, name, image, command, folders=()):
        pod = restricted_pod(name, image=image, command=command, node=None)
        volumes = {MOUNT: {"secret": {"secretName": "web"}}, "/tmp": {"emptyDir": {}}}
        volumes |= {str(folder): {"hostPath": {"path": str(folder)}} for folder in folders}
        pod["spec"]["restartPolicy"] = "Never"
        pod["spec"]["volumes"] = [{"name": f"v{n}", **source} for n, source in enumerate(volumes.values())]
        pod["spec"]["containers"][0]["volumeMounts"] = [
            {"name": f"v{n}", "mountPath": path, "readOnly": path != "/tmp"} for n, path in enumerate(volumes)
        ]
        self.apply(pod)


@pytest.fixture(scope="module")
def cluster(release, bucket, environment):
    if environment.lab is None:
        pytest.skip("only the lab's pods can use the Java and Node of this machine")
    with own_namespace(HOME, bucket) as admin, own_namespace(TEAM, bucket) as theirs:
        theirs.kubectl("create", "rolebinding", "team", "--clusterrole=edit", f"--user={TEAM}")
        cluster = Cluster(kubernetes=admin, name="main")
        grants = [{"namespace": TEAM, "quota": {"maxKeys": 100}}]
        cluster.create(replicas=3, grants=grants, networkPolicy={"allowedClients": []}, **SECURED)
        cluster.wait_settled(3, 400)
        yield cluster


@pytest.fixture(scope="module")
def team(cluster, environment):
    team = Team(namespace=TEAM)
    head = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": "web"}}
    team.apply(head | {"spec": {"clusterRef": {"name": "main", "namespace": HOME}}})
    eventually("the Secret exists", lambda: team.find("secret", "web"), 120)
    (pod,) = (text for text in guide_blocks("users.md", "yaml") if "kind: Pod" in text)
    team.apply(yaml.safe_load(pod.replace("MEMBERS_IMAGE", environment.node_image)))
    eventually("the console runs", lambda: "token=" in team.kubectl("logs", "kv"), 180)
    return team


def test_no_language_loses_its_watch_or_lock(cluster, team, environment, tmp_path):
    tmp_path.chmod(0o755)
    commands = build_examples(tmp_path)
    for name, command in commands.items():
        team.start(name, environment.node_image, command, [tmp_path, *runtime_folders()])
    team.start("python", environment.node_image, ["python", "-uc", PYTHON])
    pods, steps = [*commands, "python"], []

    def wait_for(line):
        for pod in pods:
            try:
                eventually(f"{pod} prints {line}", lambda pod=pod: line in team.kubectl("logs", pod), 180)
            except AssertionError as error:
                error.add_note(team.kubectl("logs", pod))
                raise

    def locks():
        return re.findall(
            r'"CreateRevision" : \d+', team.kvctl("get", f"/{TEAM}/locks/", "--prefix", "-w", "fields")
        )

    def check(step):
        steps.append(step)
        team.kvctl("put", f"/{TEAM}/settings/step", step)
        wait_for(f"settings/step = {step}")
        assert locks() == held

    def wait_until_mounted(entry, old):
        eventually(f"a new {entry}", lambda: team.get("secret", "web")["data"][entry] != old, 120)
        team.kubectl("annotate", "pods", "--all", "--overwrite", f"new={entry}")  # this hurries the kubelet
        for pod in pods:
            eventually(
                f"{pod} has it",
                lambda pod=pod: team.execute(pod, "base64", "-w0", f"{MOUNT}/{entry}") != old,
                120,
            )

    wait_for("locked")
    held, secret = locks(), team.get("secret", "web")["data"]
    assert len(held) == 4

    team.patch("kvuser", "web", {"spec": {"passwordGracePeriodSeconds": 5}})
    team.patch("secret", "web", {"stringData": {"password": "a-new-password"}})
    wait_until_mounted("password", secret["password"])
    eventually("it logs in", lambda: team.kvctl(f"--user={TEAM}/web:a-new-password", "member", "list"), 120)
    check("password")

    cluster.kubernetes.patch("kvcluster", "main", {"spec": {"tls": {"certificateLifetimeSeconds": 86400}}})
    wait_until_mounted("tls.crt", secret["tls.crt"])
    check("certificate")

    before = cluster.pod_uids()
    cluster.kubernetes.patch(
        "kvcluster", "main", {"spec": {"config": {"autoCompaction": {"retentionSeconds": 7200}}}}
    )
    eventually("all members have restarted", lambda: not before & cluster.pod_uids(), 400)
    cluster.wait_settled(3, 240)
    time.sleep(LOCK_TTL_S + 5)  # A lock that is no longer renewed lasts this long.
    check("rollout")
    for pod in pods:
        assert re.findall(r"^settings/step = (\w+)", team.kubectl("logs", pod), re.M) == steps
        assert team.get("pod", pod)["status"]["phase"] == "Running"


def test_the_guide_leads_to_kvctl_and_the_console(team):
    kubectl = ["kubectl", f"--as={TEAM}", "-n", TEAM]
    status = [*kubectl, "exec", "kv", "--", "kvctl", "status", "--dial-timeout=20s"]
    screen = subprocess.check_output(status, stderr=subprocess.STDOUT, text=True)
    assert "3 of 3 members answer" in screen
    assert f"Quota of /{TEAM}/" in screen
    address = re.search(r"http://\S+", team.kubectl("logs", "kv"))[0]
    with subprocess.Popen([*kubectl, "port-forward", "kv", "8080"], stdout=subprocess.PIPE) as forward:
        try:
            assert b"Forwarding" in forward.stdout.readline()
            with build_opener(HTTPCookieProcessor).open(address, timeout=60) as page:
                assert b"main.js" in page.read()
        finally:
            forward.terminate()
