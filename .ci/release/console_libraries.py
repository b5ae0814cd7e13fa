"""Fetches the console's JavaScript libraries again, and checks them by checksum.  It needs npm.

    .venv/bin/python .ci/release/console_libraries.py

`libraries.json` in the console's folder `static/vendor` lists them.  To upgrade one, change its version
there, and its checksum to what `npm view NAME@VERSION dist.integrity` prints.

CodeMirror is many packages, so it is bundled from the lock file in the folder `codemirror` here.  To upgrade
it, run `npm install --package-lock-only NAME@VERSION` there.
"""

import base64
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

VENDOR = Path(__file__).parents[2] / "node/kvtools/console/static/vendor"


def bundle_codemirror() -> None:
    """Write one module, and the licence of each package that went into it."""
    with tempfile.TemporaryDirectory() as directory:
        folder = shutil.copytree(Path(__file__).with_name("codemirror"), Path(directory, "codemirror"))
        subprocess.run(["npm", "ci", "--silent", "--no-audit"], cwd=folder, check=True)
        options = ["--bundle", "--minify", "--format=esm", "--metafile=meta.json", "--outfile=codemirror.js"]
        subprocess.run([folder / "node_modules/.bin/esbuild", "index.js", *options], cwd=folder, check=True)
        shutil.copy(folder / "codemirror.js", VENDOR)
        inputs = json.loads((folder / "meta.json").read_text())["inputs"]
        licences = [
            f"{path.removeprefix('node_modules/')} {package['version']}\n\n"
            + (folder / path / "LICENSE").read_text()
            for path, package in json.loads((folder / "package-lock.json").read_text())["packages"].items()
            if any(each.startswith(f"{path}/") for each in inputs)
        ]
        (VENDOR / "codemirror.LICENSE").write_text("\n\n".join(licences))


def main() -> None:
    bundle_codemirror()
    for name, library in json.loads((VENDOR / "libraries.json").read_text()).items():
        with tempfile.TemporaryDirectory() as directory:
            package = f"{name}@{library['version']}"
            subprocess.run(
                ["npm", "pack", "--silent", "--ignore-scripts", package], cwd=directory, check=True
            )
            (packed,) = Path(directory).iterdir()
            checksum = "sha512-" + base64.b64encode(hashlib.sha512(packed.read_bytes()).digest()).decode()
            if checksum != library["integrity"]:
                sys.exit(f"{package} has the checksum {checksum}, not {library['integrity']}")
            with tarfile.open(packed) as archive:
                for target, source in library["files"].items():
                    content = archive.extractfile(f"package/{source}").read()
                    # Browsers import by path, and the source maps are not shipped.
                    content = content.replace(b'from"preact"', b'from"./preact.js"')
                    (VENDOR / target).write_bytes(re.sub(rb"//# sourceMappingURL=.*\n?", b"", content))


if __name__ == "__main__":
    main()
