"""The first requests in the guide to other languages, with the libraries that `make compat` has locked."""

import subprocess
import tempfile
from pathlib import Path

import pytest
from kvtest.compat.foreign import CACHE
from kvtest.helm import guide_blocks
from kvtest.processes import ClusterProcesses


@pytest.mark.parametrize(
    ("language", "folder", "name", "command", "expected"),
    [
        ("go", "go", "hello.go", ["go", "run"], "world\n"),
        ("java", "java", "Hello.java", ["java", "-cp", "target/dependency/*"], "world\n"),
        ("js", "node", "hello.mjs", ["node"], "world\n"),
        ("bash", "", "hello.sh", ["bash", "-e"], '"value":"d29ybGQ="'),
    ],
    ids=["go", "java", "node", "curl"],
)
def test_a_first_request_reads_its_write(language, folder, name, command, expected, tmp_path: Path) -> None:
    (text,) = guide_blocks("languages.md", language)
    # Node looks for its libraries in the folders above the program.
    with ClusterProcesses(tmp_path) as (member,), tempfile.TemporaryDirectory(dir=CACHE / folder) as scratch:
        program = Path(scratch, name)
        program.write_text(text.replace("http://127.0.0.1:2379", member.client_url))
        assert expected in subprocess.check_output([*command, program], cwd=CACHE / folder, text=True)
