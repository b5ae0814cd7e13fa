"""Source distributions and wheels, in forms that PyPI accepts."""

import functools
import json
import os
import shutil
import sys
from pathlib import Path

from release import sources
from release.portable import check_libraries, install
from release.settings import Release
from release.tools import ReleaseError, emptied, interpreter, python_tools, run, writing

#: setup.py compiles nothing if it can't find the compiler.
NO_COMPILER = {"CC": "no-compiler"}
_LOAD_COMPILED = "import kvnode.server.member, kvnode.rpc.http2.server; assert kvnode.compiled.is_compiled()"


def copy_sources(target: Path) -> Path:
    return sources.copy(target, *sources.OF_PACKAGES)


def add_urls(release: Release, project: Path) -> None:
    """Give a package the links that PyPI shows. The sources don't know their repository's address."""
    if not release.project_url:
        return
    files = f"{release.project_url}/blob/v{release.version}"
    urls = {
        "Source": release.project_url,
        "Documentation": f"{files}/README.md#documentation",
        "Changelog": f"{files}/CHANGELOG.md",
    }
    with (project / "pyproject.toml").open("a") as file:
        file.write("\n[project.urls]\n")
        file.writelines(f"{label} = {json.dumps(url)}\n" for label, url in urls.items())


@functools.cache
def portable_packages(release: Release) -> Path:
    """A folder with the sdists and uncompiled wheels of kvcluster and kvcluster-client."""
    copy, built = copy_sources(emptied(release.work / "sources")), emptied(release.work / "packages")
    for project in (copy, copy / "node"):
        add_urls(release, project)
        # uv builds the wheel from the sdist, which proves that the sdist is complete.
        run(
            python_tools() / "uv",
            "build",
            "--no-create-gitignore",
            "--out-dir",
            built,
            project,
            **NO_COMPILER,
        )
    return built


def build_packages(release: Release) -> None:
    _deliver(release, sorted(portable_packages(release).iterdir()))


def build_compiled_wheels(release: Release) -> None:
    """Build a wheel for this processor and each Python."""
    sdist = portable_packages(release) / f"kvcluster-{release.version}.tar.gz"
    for python in release.pythons:
        print(f"  compiling for Python {python}", file=sys.stderr)
        work = emptied(release.work / "wheel")
        wheel = _compile(sdist, python, work)
        install(wheel, python, work / "venv")
        run(work / "venv/bin/python", "-I", "-c", _LOAD_COMPILED)
        _deliver(release, [wheel])


def _compile(sdist: Path, python: str, work: Path) -> Path:
    tools = python_tools()
    # Python's own command for the linker may write that Python's folder into each library.
    linker = f"{os.environ.get('CC', 'cc')} -shared"
    options = ("--wheel", "--python", interpreter(python), "--out-dir", work)
    run(tools / "uv", "build", *options, sdist, LDSHARED=linker)
    (wheel,) = work.glob("*.whl")
    shutil.unpack_archive(wheel, work / "unpacked", "zip")
    if not any(work.glob("unpacked/*.so")):  # setup.py goes on if the compiler fails
        raise ReleaseError(
            f"the wheel for Python {python} is not compiled; `pip wheel -v .` with that Python shows why"
        )
    check_libraries(work / "unpacked")
    # PyPI refuses the tag linux_x86_64. auditwheel finds the oldest glibc that fits.
    repair = (tools / "auditwheel", "repair", "--wheel-dir", work / "tagged", wheel)
    run(*repair, PATH=f"{tools}:{os.environ['PATH']}")
    return next(work.glob("tagged/*.whl"))


def _deliver(release: Release, files: list[Path]) -> None:
    run(python_tools() / "twine", "check", "--strict", *files)
    for file in files:
        with writing(release.dist / file.name) as partial:
            shutil.copy(file, partial)
