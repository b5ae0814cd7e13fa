"""Fixtures of the tests of what `make release` builds."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kvtest.documents import ROOT
from kvtest.operator.apiserver import ApiServer, binaries_present, running_api_server
from release.__main__ import PARTS, main
from release.settings import own_architecture
from release.tools import find

SETTINGS = (
    "PARTS",
    "TAG",
    "REGISTRY",
    "DOWNLOAD_URL",
    "PROJECT_URL",
    "ARCHITECTURES",
    "PYTHONS",
    "UNCOMPILED",
    "OVERWRITE",
)


@pytest.fixture(autouse=True)
def _no_settings_of_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (*SETTINGS, "NODE_IMAGE", "OPERATOR_IMAGE", "NAMESPACE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture(scope="session")
def need() -> Callable[[str], str]:
    """Returns the path of a program, or skips the test."""

    def path(name: str) -> str:
        return find(name) or pytest.skip(f"{name} is missing: see `make release-programs`")

    return path


@pytest.fixture
def far_from_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture(scope="module")
def empty_kubernetes() -> Iterator[ApiServer]:
    """A kube-apiserver without the CRDs."""
    if not binaries_present():
        pytest.skip("no kube-apiserver and etcd in $KUBE_DIR/bin")
    with running_api_server() as server:
        yield server


@pytest.fixture(scope="session")
def built_dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A release without the compiled wheels, which take as long to build as all the rest."""
    return _dist(tmp_path_factory, [part for part in PARTS if part != "wheels"])


@pytest.fixture(scope="session")
def wheels_dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return _dist(tmp_path_factory, ["wheels"])


def _dist(tmp_path_factory: pytest.TempPathFactory, parts: list[str]) -> Path:
    """A release for this processor and Python, on the lab's base images, or the one in KVTEST_DIST."""
    if "KVTEST_DIST" in os.environ:
        return Path(os.environ["KVTEST_DIST"]).resolve()
    dist = tmp_path_factory.mktemp("dist")
    with pytest.MonkeyPatch.context() as patch:
        for name in SETTINGS:
            patch.delenv(name, raising=False)
        patch.setenv(
            "BUILD_FLAGS", subprocess.check_output([ROOT / "tests/tools/kube/kube", "build-flags"], text=True)
        )
        patch.setenv("PARTS", " ".join(parts))
        patch.setenv("ARCHITECTURES", own_architecture())
        patch.setenv("PYTHONS", sys.executable)
        # This halves the time for the wheel. The images have the same modules, and optimise them.
        patch.setenv("MYPYC_OPT_LEVEL", "0")
        main(["build"], dist)
    return dist
