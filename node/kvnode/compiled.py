"""Chooses between the compiled modules and their Python sources.

A wheel has its compiled modules where Python looks for them.  In a checkout they would shadow every later
edit.  So ``setup.py compile`` puts them into ``build/compiled``, with the hashes of their sources and of
everything that those import.  They are used only while these files are unchanged.  A file whose *stamp*
(mtime and size) is unchanged need not be hashed.
"""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, PathFinder
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

__all__ = ["PURE_VARIABLE", "is_compiled", "use_compiled"]

#: If this environment variable is not empty, only the Python sources are used, in a wheel too.
PURE_VARIABLE = "KVNODE_PURE"

_PACKAGE = Path(__file__).parent


class _Finder:
    """Finds the modules of one compilation.

    Not derived from ``importlib.abc``, whose import would add 10 ms to every start.
    """

    def __init__(self, files: dict[str, Path]) -> None:
        self._files = files

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        del path, target
        file = self._files.get(fullname)
        if file is None:
            return None
        return spec_from_file_location(fullname, file, loader=ExtensionFileLoader(fullname, str(file)))


class _SourceFinder:
    """Finds this package's sources, although Python prefers a compiled module that lies beside one."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path, target) if fullname.startswith("kvnode.") else None
        if spec is None or not isinstance(spec.loader, ExtensionFileLoader):
            return None
        return spec_from_file_location(fullname, _source_of(fullname))


def _source_of(name: str) -> str:
    return f"{_PACKAGE.parent}/{name.replace('.', '/')}.py"


def use_compiled() -> None:
    """Use the checkout's compiled modules if they are up to date; call this before importing any of them."""
    directory = _PACKAGE.parents[1] / "build" / "compiled" / (sys.implementation.cache_tag or "")
    if os.environ.get(PURE_VARIABLE):
        sys.meta_path.insert(0, _SourceFinder())
        return
    try:
        text = (directory / "sources.json").read_bytes()
        import json  # imported late, because every client imports this module

        manifest = json.loads(text)
        if any(file[file.index(".") :] not in EXTENSION_SUFFIXES for file in manifest["files"].values()):
            return  # another system has compiled them, such as WSL or a container that shares the checkout
        stamps = manifest.get("stamps", {})
        if not all(
            _is_unchanged(name, digest, stamps.get(name)) for name, digest in manifest["sources"].items()
        ):
            return
    except OSError:
        return
    sys.meta_path.insert(0, _Finder({name: directory / file for name, file in manifest["files"].items()}))


def _is_unchanged(name: str, digest: str, stamp: list[int] | None) -> bool:
    """Whether a source is the same as when it was compiled.

    Raises:
        OSError: The file no longer exists.
    """
    path = _source_of(name)
    status = os.stat(path)
    if stamp == [status.st_mtime_ns, status.st_size]:
        return True  # Python trusts its bytecode by the same check; hashing would add 4 ms to each start
    import hashlib

    with open(path, "rb") as source:
        return hashlib.sha256(source.read()).hexdigest() == digest


def is_compiled() -> bool:
    """Whether the hot modules are compiled to machine code."""
    spec = find_spec("kvnode.base.counting")  # any of them will do: they are compiled together
    return spec is not None and not str(spec.origin).endswith(".py")
