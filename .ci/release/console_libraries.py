"""Fetches the console's JavaScript libraries again, and checks them by checksum.  It needs npm.

    .venv/bin/python .ci/release/console_libraries.py

`libraries.json` in the console's folder `static/vendor` lists them.  To upgrade one, change its version
there, and its checksum to what `npm view NAME@VERSION dist.integrity` prints.
"""

import base64
import hashlib
import json
import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

VENDOR = Path(__file__).parents[2] / "node/kvtools/console/static/vendor"


def main() -> None:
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
