"""The requests with curl in the guide to other languages."""

import subprocess
from pathlib import Path

from kvtest.helm import guide_blocks
from kvtest.processes import ClusterProcesses


def test_a_first_request_reads_its_write(tmp_path: Path) -> None:
    (text,) = guide_blocks("languages.md", "bash")
    with ClusterProcesses(tmp_path) as (member,):
        script = text.replace("http://127.0.0.1:2379", member.client_url)
        assert '"value":"d29ybGQ="' in subprocess.check_output(["bash", "-ec", script], text=True)
