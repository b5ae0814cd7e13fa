"""Members and tools work without the names, files and packages that only Linux has."""

import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.slow, pytest.mark.fresh_processes]

HIDING = [f"PYTHONPATH={Path(__file__).with_name('macos')}"] if sys.platform == "linux" else []
PYTHON = ("env", "KVNODE_PURE=1", *HIDING, sys.executable)
WITHOUT_LEVELDB = (
    "import sys; sys.modules.update(plyvel=None, plyvel_next=None); from {} import main; sys.exit(main())"
)

LOCAL_CLUSTER = """
from kvtools.local import LocalCluster
with LocalCluster(3) as cluster:
    cluster.client().put("large", "x" * 100_000)
    for member in cluster:
        member.kill()
    cluster.start()
    print(len(cluster.client().get("large").value))
"""


def test_the_tools_work_with_a_member(tmp_path, tour):
    with ClusterProcesses(tmp_path, command=(*PYTHON, "-m", "kvnode")) as cluster:
        assert tour(PYTHON, cluster.endpoints[0]) == "darwin"
        assert "Traceback" not in cluster[0].log_text


def test_a_local_cluster_keeps_its_keys_when_it_is_killed():
    assert subprocess.check_output([*PYTHON, "-c", LOCAL_CLUSTER]) == b"100000\n"


@pytest.mark.parametrize(("module", "arguments"), [("kvnode.cli", []), ("kvtools.ctl", ["hashkv", "."])])
def test_what_needs_leveldb_says_how_to_get_it(tmp_path, module, arguments):
    command = [*PYTHON, "-c", WITHOUT_LEVELDB.format(module), *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    [line] = done.stderr.splitlines()
    assert done.returncode != 0
    assert line.endswith("pip install plyvel")
    assert list(tmp_path.iterdir()) == []
