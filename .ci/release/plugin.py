"""``kubectl kv`` as a program that brings its own Python, and its manifest for krew."""

import shutil
import tarfile
import tomllib
from pathlib import Path

import yaml

from release.portable import check_libraries, install
from release.settings import ARCHITECTURES, Release, own_architecture
from release.tools import LOCKED, ROOT, ReleaseError, emptied, python_tools, run, sha256, writing
from release.wheels import portable_packages

_MANIFEST = "kv.yaml"
#: The same as in the images.
_PYTHON = "3.11"
#: Every system has these, and this machine's copies may need a newer glibc.
_OF_THE_SYSTEM = ("libstdc++.so.6", "libgcc_s.so.1")
_START = """\
import os

# PyInstaller points this at the bundled libraries, which would break kubectl's login helpers and the browser.
os.environ.pop("LD_LIBRARY_PATH", None)
if "LD_LIBRARY_PATH_ORIG" in os.environ:
    os.environ["LD_LIBRARY_PATH"] = os.environ.pop("LD_LIBRARY_PATH_ORIG")

from {module} import {function}

raise SystemExit({function}())
"""


def build_plugin(release: Release) -> None:
    """Build the archive for this processor."""
    work = emptied(release.work / "plugin")
    install(next(portable_packages(release).glob("kvcluster-*.whl")), _PYTHON, work / "venv")
    pip = (python_tools() / "uv", "pip", "install", "--python", work / "venv")
    run(*pip, "--constraint", LOCKED, "pyinstaller")

    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    module, function = scripts["kubectl-kv"].split(":")
    (work / "start.py").write_text(_START.format(module=module, function=function))
    run(
        *(work / "venv/bin/pyinstaller", "--name=kubectl-kv", "--noupx"),
        # Commands are imported when they are used, and the console has static files.
        "--collect-all=kvclient",
        "--collect-all=kvtools",
        "--collect-submodules=kvnode",
        "--collect-submodules=kvoperator.plugin",
        "--recursive-copy-metadata=kvcluster",  # for the licenses, and the SBOM
        "start.py",
        cwd=work,
    )
    folder = work / "dist/kubectl-kv"
    for name in _OF_THE_SYSTEM:
        (folder / "_internal" / name).unlink(missing_ok=True)
    check_libraries(folder)
    run(folder / "kubectl-kv", "--help")
    shutil.copy(ROOT / "LICENSE", folder)
    pack(release, folder)


def pack(release: Release, folder: Path) -> None:
    """Write the archive, and remove the files that describe an earlier one."""
    target = release.plugin_archive(own_architecture())
    for outdated in (release.dist / _MANIFEST, release.sbom(target)):
        outdated.unlink(missing_ok=True)
    # krew refuses an archive with links.
    with (
        writing(target) as partial,
        tarfile.open(partial, "w:gz", compresslevel=6, dereference=True) as archive,
    ):
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name)


def write_krew_manifest(release: Release) -> None:
    """Describe the archives that are in dist."""
    platforms = [
        {
            "selector": {"matchLabels": {"os": "linux", "arch": architecture}},
            "uri": release.url(archive),
            "sha256": sha256(archive),
            "bin": "kubectl-kv",
        }
        for architecture in ARCHITECTURES.values()
        if (archive := release.plugin_archive(architecture)).exists()
    ]
    if not platforms:
        raise ReleaseError(
            f"{release.dist} has no archive of kubectl-kv; `make release PARTS=plugin` builds one"
        )
    spec = {
        "version": f"v{release.version}",
        "shortDescription": "Inspect and operate kvcluster stores",
        "description": "Shows the health of a KVCluster, reads and writes its keys, opens its console, "
        "and backs it up, restores it and repairs it.",
        "platforms": platforms,
    }
    manifest = {
        "apiVersion": "krew.googlecontainertools.github.com/v1alpha2",
        "kind": "Plugin",
        "metadata": {"name": "kv"},
        "spec": spec,
    }
    with writing(release.dist / _MANIFEST) as partial:
        partial.write_text(yaml.safe_dump(manifest, sort_keys=False))
