"""The wheel holds all that the checkout has, and nothing else."""

import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest
from release.tools import run
from release.wheels import NO_COMPILER, copy_sources

PACKAGES = ("node/kvnode", "node/kvclient", "node/kvclient-stubs", "node/kvtools", "operator/kvoperator")


@pytest.mark.slow
@pytest.mark.outside  # needs git
def test_the_wheel_has_every_module_and_static_file(tmp_path: Path) -> None:
    """A checkout runs without an __init__.py or an entry in package-data, but a wheel then lacks files."""
    sources = copy_sources(tmp_path / "sources")
    expected = {
        str(file.relative_to((sources / package).parent))
        for package in PACKAGES
        for file in (sources / package).rglob("*")
        if file.is_file() and file.suffix != ".md"
    }
    for earlier in ("lib", f"bdist.{sysconfig.get_platform()}/wheel"):
        (sources / "build" / earlier / "kvnode").mkdir(parents=True)
        (sources / "build" / earlier / "kvnode/deleted_since.py").touch()
    offline = ("--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir")
    run(sys.executable, "-m", "pip", "wheel", *offline, "--wheel-dir", tmp_path, sources, **NO_COMPILER)
    (wheel,) = tmp_path.glob("kvcluster-*-py3-none-any.whl")
    with zipfile.ZipFile(wheel) as opened:
        assert "kvnode/py.typed" in expected
        assert {name for name in opened.namelist() if ".dist-info/" not in name} == expected
