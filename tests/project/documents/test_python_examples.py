"""Every Python example passes ``mypy --strict``, and runs with a client that ``create_autospec`` has made."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
from kvtest.commands import run_pytest
from kvtest.documents import ROOT, blocks

EXAMPLES = {str(block): block.text for block in blocks("python")} | {
    path.name: path.read_text() for path in sorted(ROOT.glob("docs/examples/*.py"))
}


@pytest.mark.slow
@pytest.mark.costly
def test_the_examples_pass_mypy(tmp_path: Path) -> None:
    for name, text in EXAMPLES.items():
        file = name if name.endswith(".py") else f"{''.join(filter(str.isalnum, name))}.py"
        (tmp_path / file).write_text(text)
    (tmp_path / "mypy.ini").write_text("[mypy]\n[mypy-django.*]\nignore_missing_imports = True")  # no types
    options = ["--strict", "--config-file=mypy.ini", "--follow-imports=silent", f"--cache-dir={os.devnull}"]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", *options, "."],
        cwd=tmp_path,
        env=os.environ | {"MYPYPATH": str(ROOT / "node")},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_each_web_example_has_a_test_that_passes_and_that_the_guide_shows(tmp_path: Path) -> None:
    guide = (ROOT / "docs/guides/local-cluster.md").read_text()
    for name in "service.py", "flask_service.py", "django_service.py":
        assert EXAMPLES[f"test_{name}"] in guide
        for file in name, f"test_{name}":
            shutil.copy(ROOT / "docs/examples" / file, tmp_path)
    done = run_pytest(tmp_path, "-p", "kvtest.suite.patience")
    assert (done.returncode, "3 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.parametrize(
    "name", [name for name, text in EXAMPLES.items() if "def test_" not in text and "service.py" not in name]
)
@pytest.mark.costly
async def test_an_example_runs_with_a_mock(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    text = EXAMPLES[name]
    module, kind = re.search(r"from (\S+) import .*\b(Client|LocalCluster)\b", text).groups()
    monkeypatch.setattr(sys, "argv", [name])
    with mock.patch(f"{module}.{kind}", autospec=True) as mocked:
        instance = mocked.return_value
        if kind == "Client":
            mocked.from_env.return_value = instance
        getattr(instance, "__aenter__" if module.endswith("aio") else "__enter__").return_value = instance
        if name.endswith(".py"):  # these start again until Ctrl-C
            for method in (instance.election, instance.watch_prefix, instance.view):
                method.side_effect = [mock.DEFAULT, KeyboardInterrupt]
        await asyncio.to_thread(exec, text, {"__name__": "__main__"})
    assert instance.method_calls
