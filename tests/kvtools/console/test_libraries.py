"""The libraries that the console ships come with their licences."""

import json
import tomllib

from kvtest.documents import ROOT

CONSOLE = ROOT / "node/kvtools/console"
VENDOR = CONSOLE / "static/vendor"


def test_each_file_belongs_to_a_library_whose_licence_the_package_declares() -> None:
    libraries = json.loads((VENDOR / "libraries.json").read_text())
    libraries["codemirror"] = {"files": ["codemirror.js", "codemirror.LICENSE"]}
    listed = {name for library in libraries.values() for name in library["files"]}
    assert {path.name for path in VENDOR.iterdir()} == listed | {"libraries.json"}

    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = {path for pattern in project["license-files"] for path in ROOT.glob(pattern)}
    assert {VENDOR / f"{name}.LICENSE" for name in libraries} | {CONSOLE / "kubernetes/LICENSE"} <= declared
