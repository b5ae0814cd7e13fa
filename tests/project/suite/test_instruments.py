"""`make hunt` and `make bench` run the entries of their table."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from kvtest.documents import ROOT

TOOLS = ROOT / "tests/tools"


def test_every_entry_is_valid_bash() -> None:
    table = tomllib.loads((TOOLS / "instruments.toml").read_text())
    entries = [entry for kind in table.values() for entry in kind.values()]
    assert all({"about", "run"} <= set(entry) <= {"about", "needs", "run"} for entry in entries)
    subprocess.run(["bash", "-n"], input="\n".join(entry["run"] for entry in entries), text=True, check=True)


def test_all_named_entries_run_and_any_failure_counts(tmp_path: Path) -> None:
    script = shutil.copy(TOOLS / "instruments.py", tmp_path)
    (tmp_path / "instruments.toml").write_text("""
        hunt.fails = { about = "", run = "false; echo late" }
        hunt.lacks = { about = "", needs = "no-such-program", run = "echo late" }
        hunt.works = { about = "", needs = "sh", run = "echo $SEEDS" }
    """)

    def run(*names: str) -> tuple[int, str]:
        command, settings = [sys.executable, script, "hunt", *names], os.environ | {"SEEDS": "7"}
        done = subprocess.run(command, cwd=ROOT, env=settings, stdout=subprocess.PIPE, text=True)
        return done.returncode, done.stdout

    assert run("works") == (0, "7\n")
    assert run("fails", "lacks", "works") == (1, "7\n")
    assert run("works", "misspelled") == (1, "")
