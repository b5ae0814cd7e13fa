"""SBOMs and checksums of the files in dist."""

import shutil
from pathlib import Path

from release.settings import Release
from release.tools import ROOT, ReleaseError, emptied, program, run, sha256

CHECKSUMS = "SHA256SUMS"


def write_sboms(release: Release) -> None:
    """List the packages in each image and plugin archive, and the Python package's locked dependencies."""
    for image in sorted(release.dist.glob("*-linux-*.oci.tar")):
        _describe(release, f"oci-archive:{image}", image.name.removesuffix(".oci.tar"))
    for plugin in sorted(release.dist.glob("kubectl-kv-*.tar.gz")):
        _describe(release, f"file:{plugin}", plugin.name.removesuffix(".tar.gz"))
    locked = emptied(release.work / "locked")
    shutil.copy(ROOT / "operator/requirements.txt", locked)
    _describe(release, f"dir:{locked}", f"kvcluster-{release.version}")


def _describe(release: Release, source: str, name: str) -> None:
    run(
        *(program("syft"), "scan", source, f"--source-name={name}", f"--source-version={release.version}"),
        f"--output=spdx-json={release.dist / name}.spdx.json",
        SYFT_CHECK_FOR_APP_UPDATE="false",
        SYFT_FILE_METADATA_SELECTION="none",  # thousands of files would bury the packages
        SYFT_RELATIONSHIPS_PACKAGE_FILE_OWNERSHIP="false",
    )


def write_checksums(release: Release) -> None:
    (release.dist / CHECKSUMS).write_text(_checksums(release.dist))


def verify_checksums(release: Release) -> None:
    listed = release.dist / CHECKSUMS
    if not listed.exists():
        raise ReleaseError(f"{listed} is missing; run `make release` first")
    changed = set(listed.read_text().splitlines()) ^ set(_checksums(release.dist).splitlines())
    if changed:
        names = sorted({line.split()[-1] for line in changed})
        raise ReleaseError(f"{listed} doesn't match {', '.join(names)}; run `make release` again")


def _checksums(dist: Path) -> str:
    files = (
        file for file in sorted(dist.iterdir()) if file.is_file() and not file.name.startswith(CHECKSUMS)
    )
    return "".join(f"{sha256(file)}  {file.name}\n" for file in files)
