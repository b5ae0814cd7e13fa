"""`make bench NAME=clusters` measures one operator with many clusters, whose members are simulated."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.operator.apiserver import binaries_present

PROGRAM = Path(__file__).resolve().parents[1] / "tools/bench/clusters.py"


@pytest.mark.nightly
@pytest.mark.skipif(not binaries_present(), reason="no kube-apiserver and etcd in $KUBE_DIR/bin")
def test_clusters_with_simulated_members_are_created_and_scaled() -> None:
    command = [sys.executable, PROGRAM, "--clusters=3", "--idle=0", "--all", "--patience=120"]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "all scaled from 3 to 5" in done.stdout
