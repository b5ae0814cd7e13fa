"""The command line. README.md describes the settings, which come from the environment."""

import argparse
import os
import sys
import tempfile
from pathlib import Path

from release import charts, images, plugin, records, registry, sources, wheels
from release.settings import ARCHITECTURES, PYTHONS, Release
from release.tools import ROOT, ReleaseError, install_programs

#: In this order, because the last two describe what the others have built.
PARTS = {
    "packages": wheels.build_packages,
    "wheels": wheels.build_compiled_wheels,
    "plugin": plugin.build_plugin,
    "images": images.build_images,
    "charts": charts.build_charts,
    "krew": plugin.write_krew_manifest,
    "sboms": records.write_sboms,
}


def build(release: Release, parts: list[str]) -> None:
    """Build these parts and keep the other files in dist, or all parts in an emptied dist.

    A part that fails doesn't stop the others, because few machines can build everything.
    """
    for part in set(parts) - set(PARTS):
        raise ReleaseError(f"PARTS may name {', '.join(PARTS)}, not {part}")
    tag = os.environ.get("TAG")
    if tag and tag != f"v{release.version}":
        raise ReleaseError(f"the tag is {tag}, but kvnode.__version__ is {release.version}")
    release.dist.mkdir(parents=True, exist_ok=True)
    if parts and any(file.name != records.CHECKSUMS for file in release.files()):
        sources.check_stamp(release.dist)
    for file in release.dist.iterdir():
        if file.is_file() and (not parts or file.name == records.CHECKSUMS):
            file.unlink()
    sources.write_stamp(release.dist)
    failures = []
    for part, step in PARTS.items():
        if part in parts or not parts:
            print(f"Building {part}", file=sys.stderr)
            try:
                step(release)
            except ReleaseError as error:
                print(f"kvcluster: {error}", file=sys.stderr)
                failures.append(part)
    sources.check_stamp(release.dist)  # they may have been edited meanwhile
    records.write_checksums(release)
    for file in release.files():
        print(f"{file.stat().st_size / 1e6:7.2f} MB  {file.name}", flush=True)
    if failures:
        raise ReleaseError(f"the release is not complete; these parts failed: {' '.join(failures)}")


def main(arguments: list[str] | None = None, dist: Path = ROOT / "dist") -> None:
    parser = argparse.ArgumentParser(prog="python -m release")
    parser.add_argument("command", choices=("build", "publish", "programs"))
    command = parser.parse_args(arguments).command

    def words(name: str) -> tuple[str, ...]:
        return tuple(os.environ.get(name, "").replace(",", " ").split())

    try:
        with tempfile.TemporaryDirectory(prefix="kvcluster-release-") as work:
            release = Release(
                dist=dist,
                work=Path(work),
                registry=os.environ.get("REGISTRY", "").rstrip("/"),
                download_url=os.environ.get("DOWNLOAD_URL", ""),
                project_url=os.environ.get("PROJECT_URL", "").rstrip("/"),
                architectures=words("ARCHITECTURES") or tuple(ARCHITECTURES.values()),
                pythons=words("PYTHONS") or PYTHONS,
            )
            if command == "build":
                build(release, list(words("PARTS")))
            elif command == "publish":
                for reference in registry.publish(release, overwrite=words("OVERWRITE") == ("1",)):
                    print(reference)
            else:
                install_programs()
    except ReleaseError as error:
        sys.exit(f"kvcluster: {error}")
    except KeyboardInterrupt:
        sys.exit("kvcluster: interrupted")


if __name__ == "__main__":
    main()
