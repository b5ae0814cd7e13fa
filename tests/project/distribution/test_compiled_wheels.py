"""The compiled wheels of a release run a cluster, far from the checkout."""

import os
from pathlib import Path

import pytest
from kvtest.certificates import TestAuthority
from kvtest.documents import ROOT
from kvtest.processes import ClusterProcesses
from release.portable import install
from release.tools import run

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(3600),
    pytest.mark.usefixtures("far_from_the_checkout"),
]


def test_each_compiled_wheel_runs_three_members(wheels_dist, tmp_path):
    wheels = sorted(wheels_dist.glob(f"kvcluster-*-cp3*manylinux*_{os.uname().machine}.whl"))
    assert wheels
    for wheel in wheels:
        python = wheel.name.split("-")[2].replace("cp3", "3.")
        install(wheel, python, tmp_path / python / "venv")
        check_three_members(tmp_path / python / "venv/bin", tmp_path / python)
        print(f"{wheel.name}: three members kept a write through a restart")


def check_three_members(programs: Path, folder: Path) -> None:
    tls = TestAuthority(folder / "ca").issue("member")
    with ClusterProcesses(folder, 3, tls=tls, command=[str(programs / "kvnode")]) as cluster:
        files = (f"--cacert={tls.ca_file}", f"--cert={tls.cert_file}", f"--key={tls.key_file}")
        kvctl = (programs / "kvctl", *files, "--dial-timeout=60s", "--command-timeout=60s")
        run(*kvctl, f"--endpoints={cluster[0].client_url}", "put", "hello", "world")
        cluster[0].kill()
        cluster.start()
        for member in cluster:
            libraries = Path(f"/proc/{member.pid}/maps").read_text()
            assert "site-packages/kvnode__mypyc" in libraries
            assert str(ROOT) not in libraries
            assert run(*kvctl, f"--endpoints={member.client_url}", "get", "hello") == "hello\nworld\n"
