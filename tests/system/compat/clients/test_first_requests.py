"""The first programs and requests of the guide to other languages."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from kvclient.sync import Client
from kvtest.documents import ROOT
from kvtest.helm import guide_blocks
from kvtest.processes import ClusterProcesses


@pytest.mark.timeout(600)
@pytest.mark.parametrize("language", ["Go", "Java", "Node"])
def test_a_first_program_puts_gets_and_watches(tmp_path: Path, language: str) -> None:
    section = (ROOT / "docs/guides/languages.md").read_text().split(f"\n## {language}\n")[1].split("\n## ")[0]
    (script,) = re.findall(r"```bash\n(.*?)```", section, re.S)
    *installation, start = script.splitlines()
    with ClusterProcesses(tmp_path) as (member,), Client(member.client_url) as kv:
        for name, text in re.findall(r"Save this as `(.*?)`.*?```\w+\n(.*?)```", section, re.S):
            (tmp_path / name).write_text(text.replace(":2379", f":{member.port}"))
        subprocess.check_call(["bash", "-ec", "\n".join(installation)], cwd=tmp_path)
        with subprocess.Popen(
            ["bash", "-c", start], cwd=tmp_path, stdout=subprocess.PIPE, text=True, start_new_session=True
        ) as program:
            try:
                assert [next(program.stdout) + next(program.stdout)] == guide_blocks("languages.md", "text")
                kv.put("greeting", "hi")
                assert next(program.stdout) == "saw hi\n"
            finally:
                os.killpg(program.pid, signal.SIGKILL)


def test_a_first_request_reads_its_write(tmp_path: Path) -> None:
    text = guide_blocks("languages.md", "bash")[-1]
    with ClusterProcesses(tmp_path) as (member,):
        script = text.replace("http://127.0.0.1:2379", member.client_url)
        assert '"value":"d29ybGQ="' in subprocess.check_output(["bash", "-ec", script], text=True)
