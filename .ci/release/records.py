"""SBOMs and checksums of the files in dist."""

import shutil
from pathlib import Path

from release.settings import Release
from release.tools import ROOT, ReleaseError, emptied, program, run, sha256, writing

CHECKSUMS = "SHA256SUMS"


def write_sboms(release: Release) -> None:
    """List the packages in each image and plugin archive, and the Python package's locked dependencies."""
    for image in sorted(release.dist.glob("*-linux-*.oci.tar")):
        _describe(release, f"oci-archive:{image}", release.sbom(image))
    for plugin in sorted(release.dist.glob("kubectl-kv-*.tar.gz")):
        _describe(release, f"file:{plugin}", release.sbom(plugin))
    locked = emptied(release.work / "locked")
    shutil.copy(ROOT / "operator/requirements.txt", locked)
    _describe(release, f"dir:{locked}", release.dist / f"kvcluster-{release.version}.spdx.json")


def _describe(release: Release, source: str, sbom: Path) -> None:
    with writing(sbom) as partial:
        run(
            *(program("syft"), "scan", source, f"--output=spdx-json={partial}"),
            f"--source-name={sbom.name.removesuffix('.spdx.json')}",
            f"--source-version={release.version}",
            SYFT_CHECK_FOR_APP_UPDATE="false",
            SYFT_FILE_METADATA_SELECTION="none",  # thousands of files would bury the packages
            SYFT_RELATIONSHIPS_PACKAGE_FILE_OWNERSHIP="false",
        )


def write_checksums(release: Release) -> None:
    (release.dist / CHECKSUMS).write_text(_checksums(release))


def verify_checksums(release: Release) -> None:
    listed = release.dist / CHECKSUMS
    if not listed.exists():
        raise ReleaseError(f"{listed} is missing; run `make release` first")
    changed = set(listed.read_text().splitlines()) ^ set(_checksums(release).splitlines())
    if changed:
        names = sorted({line.split()[-1] for line in changed})
        raise ReleaseError(f"{listed} doesn't match {', '.join(names)}; run `make release` again")


def _checksums(release: Release) -> str:
    files = (file for file in release.files() if not file.name.startswith(CHECKSUMS))
    return "".join(f"{sha256(file)}  {file.name}\n" for file in files)
