"""The compiled modules of a checkout are used only if they match the sources."""

import ast
import hashlib
import json
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import kvnode
import pytest
from kvtest.documents import ROOT
from kvtest.waiting import DEADLINE_S

#: Stands for a compiled module. The import fails, which shows that Python tried to load it.
NO_LIBRARY = b"no library"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    package = tmp_path / "node" / "kvnode"
    (package / "base").mkdir(parents=True)
    for name in ("__init__.py", "compiled.py", "base/__init__.py", "base/counting.py"):
        shutil.copy(Path(kvnode.__file__).parent / name, package / name)
    compiled = tmp_path / "build" / "compiled" / str(sys.implementation.cache_tag)
    compiled.mkdir(parents=True)
    (compiled / "counting.so").write_bytes(NO_LIBRARY)
    digest = hashlib.sha256((package / "base/counting.py").read_bytes()).hexdigest()
    (compiled / "sources.json").write_text(
        json.dumps(
            {"sources": {"kvnode.base.counting": digest}, "files": {"kvnode.base.counting": "counting.so"}}
        )
    )
    return tmp_path


def import_in(checkout: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-B", "-c", "import kvnode.base.counting; print(kvnode.base.counting.__file__)"],
        env={**os.environ, "KVNODE_PURE": "", "PYTHONPATH": str(checkout / "node"), **environment},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_compiled_modules_are_used_if_they_match_the_sources(checkout: Path) -> None:
    result = import_in(checkout)
    assert result.returncode == 1
    assert "ImportError" in result.stderr
    assert "counting.so" in result.stderr


@pytest.mark.parametrize("change", ["edit", "removal"])
def test_a_changed_source_is_used_instead_of_its_compiled_module(checkout: Path, change: str) -> None:
    compiled = next((checkout / "build" / "compiled").iterdir())
    listed = json.loads((compiled / "sources.json").read_text())
    source = checkout / "node" / "kvnode" / "base" / "counting.py"
    if change == "edit":
        source.write_text(source.read_text() + "\n")
    else:
        listed["sources"]["kvnode.was_here"] = "0"
        (compiled / "sources.json").write_text(json.dumps(listed))
    assert import_in(checkout).stdout.strip() == str(source)


def test_modules_for_another_system_are_not_used(checkout: Path) -> None:
    listing = next(checkout.glob("build/compiled/*/sources.json"))
    foreign = f"counting.{sys.implementation.cache_tag}-s390x-linux-gnu.so"
    listing.with_name("counting.so").rename(listing.with_name(foreign))
    listing.write_text(listing.read_text().replace("counting.so", foreign))
    assert import_in(checkout).stdout.strip().endswith("counting.py")


def test_a_source_with_unchanged_time_and_size_is_not_read(checkout: Path) -> None:
    source = checkout / "node" / "kvnode" / "base" / "counting.py"
    listing = next((checkout / "build" / "compiled").iterdir()) / "sources.json"
    listed = json.loads(listing.read_text())
    status = source.stat()
    listed["sources"]["kvnode.base.counting"] = "no hash"
    listed["stamps"] = {"kvnode.base.counting": [status.st_mtime_ns, status.st_size]}
    listing.write_text(json.dumps(listed))
    assert "counting.so" in import_in(checkout).stderr
    source.write_text(source.read_text() + "\n")
    assert import_in(checkout).stdout.strip() == str(source)


def test_a_source_with_only_a_new_time_still_matches(checkout: Path) -> None:
    listing = next((checkout / "build" / "compiled").iterdir()) / "sources.json"
    listing.write_text(
        json.dumps(json.loads(listing.read_text()) | {"stamps": {"kvnode.base.counting": [0, 0]}})
    )
    assert "counting.so" in import_in(checkout).stderr


@pytest.mark.parametrize(
    "change", ["nothing", "unrelated module", "indirect import", "flags", "mypy", "newer libc", "older libc"]
)
@pytest.mark.costly
def test_a_compilation_is_stale_if_any_of_its_inputs_changes(
    checkout: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    base = checkout / "node/kvnode/base"
    (base / "counting.py").write_text("from kvnode.base import LEVEL")
    (base / "__init__.py").write_text("from .levels import LEVEL")
    (base / "levels.py").write_text("LEVEL = 1")
    monkeypatch.chdir(checkout)
    monkeypatch.setenv("CC", "no-compiler")
    listing = next(checkout.glob("build/compiled/*/sources.json"))
    listed = json.loads(listing.read_text()) | runpy.run_path(str(ROOT / "setup.py"))["inputs"]()
    if change == "mypy":
        listed["settings"]["mypy"] += ".1"
    elif change.endswith("libc"):
        listed["libc"][-1] += 1 if change == "older libc" else -1
    elif change == "flags":
        monkeypatch.setenv("MYPYC_OPT_LEVEL", "1")
    elif change != "nothing":
        (base / ("levels.py" if change == "indirect import" else "other.py")).write_text("LEVEL = 22")
    listing.write_text(json.dumps(listed))

    assert ("counting.so" in import_in(checkout).stderr) == (change != "indirect import")
    said = subprocess.check_output([sys.executable, ROOT / "setup.py", "compile"], stderr=subprocess.STDOUT)
    assert (b"Compiling the busiest" in said) == (change not in ("nothing", "unrelated module", "newer libc"))


def test_kvnode_pure_disables_compiled_modules(checkout: Path) -> None:
    assert import_in(checkout, KVNODE_PURE="1").stdout.strip().endswith("counting.py")


def test_kvnode_pure_works_in_a_wheel(checkout: Path) -> None:
    shutil.rmtree(checkout / "build")
    (checkout / "node/kvnode/base/counting.so").write_bytes(NO_LIBRARY)
    assert "counting.so" in import_in(checkout).stderr
    assert import_in(checkout, KVNODE_PURE="1").stdout.strip().endswith("counting.py")


def test_no_compiled_module_awaits_while_it_handles_an_exception() -> None:
    """Compiled coroutines share the exception that is being handled, so one may raise another's, or crash."""
    package = Path(kvnode.__file__).parent
    listed = (package.parents[1] / "setup.py").read_text().partition('MODULES = """')[2].partition('"""')[0]
    pauses = [
        f"{module}:{node.lineno}"
        for module in listed.split()
        for statement in ast.walk(ast.parse((package / f"{module}.py").read_text()))
        if isinstance(statement, ast.Try)
        for handling in (*statement.handlers, *statement.finalbody)
        for node in ast.walk(handling)
        if isinstance(node, ast.Await | ast.AsyncFor | ast.AsyncWith | ast.Yield | ast.YieldFrom)
    ]
    assert listed
    assert not pauses
