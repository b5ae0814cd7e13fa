"""Builds the examples for Go, Java and Node with the libraries that `foreign` has locked."""

import shutil
import subprocess
from pathlib import Path

from kvtest.compat.foreign import CACHE
from kvtest.documents import ROOT

JARS = f"{CACHE}/java/target/dependency/*"


def build_examples(folder: Path) -> dict[str, list[str]]:
    """Return the command for each language.  The programs need ``folder`` and `CACHE`."""
    examples = ROOT / "docs/examples"
    subprocess.check_call(["go", "build", "-o", folder / "tenant", examples / "tenant.go"], cwd=CACHE / "go")
    subprocess.check_call(["javac", "-cp", JARS, "-d", folder, examples / "Tenant.java"])
    shutil.copy(examples / "tenant.mjs", folder)
    return {
        "go": [f"{folder}/tenant"],
        "java": java_command(folder, "Tenant"),
        "node": node_command(folder / "tenant.mjs"),
    }


def java_command(folder: Path, name: str) -> list[str]:
    return [
        _real_path("java"),
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        f"{folder}:{JARS}",
        name,
    ]


def node_command(program: Path) -> list[str]:
    program.with_name("node_modules").symlink_to(CACHE / "node/node_modules")
    return [_real_path("node"), str(program)]


def runtime_folders() -> list[Path]:
    """What a pod must mount to use this machine's Java and Node."""
    homes = (Path(_real_path(name)).parents[1] for name in ("java", "node"))
    return sorted({Path("/usr"), CACHE, *homes, *Path("/etc").glob("java*")})


def _real_path(program: str) -> str:
    return str(Path(shutil.which(program)).resolve())
