"""Each way to install kvcluster runs the console and the plugin, far from the checkout."""

import contextlib
import json
import os
import subprocess
import sys
import tarfile
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from kvtest.documents import ROOT
from kvtest.operator.apiserver import BINARIES, ApiServer
from kvtest.ports import free_ports
from kvtest.waiting import wait_until
from release.settings import own_architecture
from release.tools import run, sha256
from release.wheels import NO_COMPILER

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(3600),
    pytest.mark.usefixtures("far_from_the_checkout"),
]

STATIC = ROOT / "node/kvtools/console/static"


@pytest.fixture(scope="module")
def kubeconfig(empty_kubernetes: ApiServer) -> str:
    """Of a Kubernetes with the KVCluster demo."""
    path = str(empty_kubernetes.kubeconfig())
    run(BINARIES / "kubectl", "apply", "--server-side", "-f", ROOT / "crds", KUBECONFIG=path)
    demo = {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVCluster",
        "metadata": {"name": "demo"},
        "spec": {},
    }
    clusters = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters"
    wait_until(lambda: empty_kubernetes.request("POST", clusters, demo)[0] == 201, what="demo is created")
    return path


@contextlib.contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def installed(requirement: str | Path, **environment: str) -> Path:
    run(sys.executable, "-m", "venv", "venv")
    run("venv/bin/pip", "install", "--no-compile", requirement, **environment)
    return Path("venv/bin").resolve()


def check_console(programs: Path) -> None:
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    flags = [
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
    ]
    kvctl = (programs / "kvctl", f"--endpoints={client}", "--dial-timeout=60s", "--command-timeout=60s")
    with running(programs / "kvnode", *flags):
        wait_until(lambda: subprocess.call([*kvctl, "put", "a", "b"]) == 0, what="a write", timeout_s=200)
        with running(*kvctl, "ui") as console:
            address = console.stdout.readline().strip()
            assert address.startswith("http://127.0.0.1:")
            served = {address: STATIC / "index.html"}
            for file in (*STATIC.rglob("*.js"), *STATIC.rglob("*.css")):
                served[urllib.parse.urljoin(address, f"/static/{file.relative_to(STATIC)}")] = file
            for url, file in served.items():
                with urllib.request.urlopen(url, timeout=60) as answer:
                    assert answer.read() == file.read_bytes(), url


def check_plugin(programs: Path, kubeconfig: str) -> None:
    """kubectl finds the plugin, and the plugin finds a cluster. No operator runs, so it is not healthy."""
    settings = os.environ | {"PATH": f"{programs}:{BINARIES}", "KUBECONFIG": kubeconfig}
    done = subprocess.run(["kubectl", "kv", "status", "demo"], env=settings, capture_output=True, text=True)
    assert "demo" in done.stdout, done.stderr
    assert "Traceback" not in done.stderr
    # Each command's module is imported only when it is used.
    for command in ("ui", "backup", "report", "snapshot"):
        run(programs / "kubectl-kv", command, "--help")


@pytest.mark.outside
def test_the_portable_wheel(built_dist: Path, kubeconfig: str) -> None:
    (wheel,) = built_dist.glob("kvcluster-*-py3-none-any.whl")
    programs = installed(wheel)
    check_console(programs)
    check_plugin(programs, kubeconfig)


@pytest.mark.outside
def test_a_git_url(kubeconfig: str) -> None:
    programs = installed(f"git+{ROOT.as_uri()}", **NO_COMPILER)
    check_console(programs)
    check_plugin(programs, kubeconfig)


def test_the_wheel_of_the_client(built_dist: Path) -> None:
    (wheel,) = built_dist.glob("kvcluster_client-*.whl")
    run(installed(wheel) / "python", "-c", "import kvclient.aio; from kvclient import Client")


@pytest.mark.outside
def test_the_archive_for_krew(built_dist: Path, kubeconfig: str, tmp_path: Path) -> None:
    platforms = yaml.safe_load((built_dist / "kv.yaml").read_text())["spec"]["platforms"]
    (platform,) = (
        each for each in platforms if each["selector"]["matchLabels"]["arch"] == own_architecture()
    )
    archive = built_dist / platform["uri"].rpartition("/")[2]
    assert sha256(archive) == platform["sha256"]
    # As krew does: it refuses links in the archive, and links to the program.
    with tarfile.open(archive) as opened:
        assert all(member.isfile() or member.isdir() for member in opened)
    for folder in ("store", "bin"):
        (tmp_path / folder).mkdir()
    run("tar", "-xf", archive, "-C", "store")
    (tmp_path / "bin/kubectl-kv").symlink_to(tmp_path / "store" / platform["bin"])
    check_plugin(tmp_path / "bin", kubeconfig)
    assert (tmp_path / "store/_internal/kvtools/console/static/index.html").exists()
    sbom = json.loads(archive.with_name(archive.name.replace(".tar.gz", ".spdx.json")).read_text())
    assert {"kvcluster", "grpcio"} <= {package["name"] for package in sbom["packages"]}
