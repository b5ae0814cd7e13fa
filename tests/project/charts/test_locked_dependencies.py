"""The files with locked dependencies are complete, and each dependency is pinned by hash."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
PINNED = re.compile(
    r"^([A-Za-z0-9._-]+)==(\S+)(?: ; [^\\]+)?((?: \\\n    --hash=sha256:[0-9a-f]{64})+)$", re.M
)

FILES = pytest.mark.parametrize(
    ("file", "extras"),
    [
        ("node/requirements.txt", ()),
        ("operator/requirements.txt", ("operator",)),
        ("tests/requirements.txt", ("operator", "dev")),
        ("tests/tools.txt", ("tools",)),
        (".ci/release/tools.txt", ("release",)),
        ("docs/requirements.txt", ("docs",)),
    ],
)


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


@FILES
def test_all_dependencies_are_pinned_by_hash(file: str, extras: tuple[str, ...]) -> None:
    text = (ROOT / file).read_text()
    assert PINNED.sub("", text).strip() == ""
    assert len(PINNED.findall(text)) > 10


@FILES
def test_every_dependency_is_locked_to_an_accepted_version(file: str, extras: tuple[str, ...]) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    asked = [*project["dependencies"]]
    for extra in extras:
        asked += project["optional-dependencies"][extra]
    pinned = PINNED.findall((ROOT / file).read_text())
    for requirement in map(Requirement, asked):
        versions = [
            version for name, version, _ in pinned if normalized(name) == normalized(requirement.name)
        ]
        assert any(map(requirement.specifier.contains, versions)), requirement


def test_developers_get_the_build_tools_because_compiling_uses_their_environment() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    declared = {Requirement(each).name for each in settings["project"]["optional-dependencies"]["dev"]}
    assert {Requirement(each).name for each in settings["build-system"]["requires"]} <= declared


@pytest.mark.parametrize(
    ("system", "processor", "expected"),
    [
        ("linux", "x86_64", ["plyvel", "plyvel-next", "plyvel-next", "plyvel"]),
        ("linux", "aarch64", ["plyvel-ci", "plyvel-next", "plyvel-next", "plyvel"]),
        ("darwin", "arm64", ["plyvel-ci", "plyvel-next", "plyvel-next", ""]),
        ("darwin", "x86_64", ["plyvel-ci", "plyvel-next", "plyvel-next", ""]),
        ("win32", "AMD64", ["", "", "", ""]),
    ],
)
def test_each_system_gets_the_leveldb_package_that_it_can_install(system, processor, expected) -> None:
    asked = map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    choices = [each for each in asked if each.name.startswith("plyvel")]
    for python, name in zip(("3.11", "3.12", "3.14", "3.15"), expected, strict=True):
        machine = {"python_version": python, "platform_machine": processor, "sys_platform": system}
        assert [each.name for each in choices if each.marker.evaluate(machine)] == name.split()
