"""Builds the examples for Go, Java and Node with the libraries that `foreign` has locked."""

import shutil
import subprocess
from pathlib import Path

from kvtest.compat.foreign import CACHE
from kvtest.documents import ROOT


def build_examples(folder: Path) -> dict[str, list[str]]:
    """Return the command for each language.  The programs need ``folder`` and `CACHE`."""
    examples, jars = ROOT / "docs/examples", f"{CACHE}/java/target/dependency/*"
    subprocess.check_call(["go", "build", "-o", folder / "tenant", examples / "tenant.go"], cwd=CACHE / "go")
    subprocess.check_call(["javac", "-cp", jars, "-d", folder, examples / "Tenant.java"])
    shutil.copy(examples / "tenant.mjs", folder)
    (folder / "node_modules").symlink_to(CACHE / "node/node_modules")
    java, node = (str(Path(shutil.which(name)).resolve()) for name in ("java", "node"))
    return {
        "go": [f"{folder}/tenant"],
        "java": [java, "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}:{jars}", "Tenant"],
        "node": [node, f"{folder}/tenant.mjs"],
    }
