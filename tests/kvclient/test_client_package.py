"""The client can be installed without the member and its dependencies."""

import subprocess
import sys
import tomllib

from kvtest.documents import ROOT

CLIENT = tomllib.loads((ROOT / "node/pyproject.toml").read_text())

PRINT_IMPORTS = """
import sys, grpc
before = set(sys.modules)
import kvclient.aio
from kvclient import *
print(*{sys.modules[name].__package__ or name for name in set(sys.modules) - before})
"""


def test_the_client_has_the_same_versions_as_the_whole_project() -> None:
    whole = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert CLIENT["project"]["version"] == whole["version"]
    assert set(CLIENT["project"]["dependencies"]) <= set(whole["dependencies"])


def test_the_client_imports_only_what_its_package_installs() -> None:
    imported = subprocess.check_output([sys.executable, "-c", PRINT_IMPORTS], text=True).split()
    external = {"google", "grpc", *sys.stdlib_module_names}
    own = {package for package in imported if package.split(".")[0] not in external}
    assert own == set(CLIENT["tool"]["setuptools"]["packages"])
