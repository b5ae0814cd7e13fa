"""What a user runs against a lone API server: kubectl, helm, and the operator's own process."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from kvtest.documents import ROOT
from kvtest.operator.apiserver import BINARIES, ApiServer
from kvtest.ports import free_port
from kvtest.waiting import wait_until

__all__ = ["RefusedError", "call", "install_chart", "operator_of"]


class RefusedError(Exception):
    """The message is what the program has printed."""


def call(server: ApiServer, program: Path | str, *arguments: object, stdin: str = "") -> str:
    """Run kubectl or helm. A bare name means the test cluster's version."""
    home = server.directory
    settings = {"KUBECONFIG": server.kubeconfig(), "KUBECACHEDIR": home / "cache", "HOME": home}
    done = subprocess.run(
        [BINARIES / program, *map(str, arguments)],
        env=os.environ | {name: str(value) for name, value in settings.items()},
        input=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RefusedError(done.stderr)
    return done.stdout


def install_chart(server: ApiServer, *options: str, checkout: Path = ROOT) -> ApiServer:
    """Install the operator's chart in the namespace `default`. Return the login of its service account."""
    call(server, "helm", "install", "kvcluster", checkout / "charts/kvcluster", *options)
    path = "/api/v1/namespaces/default/serviceaccounts/kvcluster/token"
    token = server.request("POST", path, {"spec": {}})[1]["status"]["token"]
    (server.directory / "operator").mkdir()
    login = replace(server, token=token, directory=server.directory / "operator")
    paths = [f"/apis/kvcluster.dev/v1beta1/{kind}" for kind in ("kvclusters", "kvusers", "kvsnapshots")]
    wait_until(lambda: all(login.request("GET", path)[0] == 200 for path in paths), what="CRDs are served")
    return login


@contextmanager
def operator_of(checkout: Path, server: ApiServer, log: Path) -> Iterator[None]:
    env = os.environ | {
        "KUBECONFIG": str(server.kubeconfig()),
        "PYTHONPATH": f"{checkout / 'operator'}:{checkout / 'node'}",
        "KVOPERATOR_NODE_IMAGE": "kvcluster-node:test",
        "KVOPERATOR_AGENT_IMAGE": "kvcluster-operator:test",
        "KVOPERATOR_HTTP_PORT": str(free_port()),
        "KVOPERATOR_LEASE_NAME": "kvcluster",
        "POD_NAMESPACE": "default",
    }
    command = [sys.executable, "-m", "kvoperator", "run"]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, env=env, stdout=output, stderr=output) as process,
    ):
        try:
            yield
        finally:
            process.terminate()
            print(log.read_text()[-3000:])
