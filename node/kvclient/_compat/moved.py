"""Lets programs import modules by the paths that they were released under."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import ModuleType

__all__ = ["MovedModules"]

#: Released path -> present path.  A package's line also covers those of its modules that have none.
_MOVED = {
    "kvclient.backup": "kvtools.backup",
    "kvclient.backup.download": "kvtools.changes.download",
    "kvclient.backup.errors": "kvtools.changes.errors",
    "kvclient.backup.proving": "kvtools.backup.verify",
    "kvclient.backup.reader": "kvtools.changes.reader",
    "kvclient.backup.sparing": "kvtools.changes.prefer_follower",
    "kvclient.backup.threads": "kvtools.changes.threads",
    "kvclient.cli": "kvtools.ctl",
    "kvclient.console": "kvtools.console",
    "kvclient.dumps": "kvtools.dumps",
    "kvclient.follow": "kvtools.migrate",
    "kvclient.follow.passing": "kvtools.migrate.forwarding",
    "kvclient.offline": "kvtools.offline",
    "kvclient.stores": "kvtools.stores",
    "kvclient.sync.awaiting": "kvclient._compat.awaiting",
    "kvclient.sync.either": "kvclient._compat.either",
}
#: Released path of a moved module -> released name -> present name.
_RENAMED = {
    "kvclient.console.edits": {"weigh": "count_keys"},
    "kvclient.follow.passing": {"Passing": "Forwarder"},
}


class MovedModules:
    """A finder and loader for the released paths that have no file.

    It comes first in ``sys.meta_path``.  An updated checkout keeps the old folders for their ``__pycache__``,
    and Python would import them as empty packages.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        present = _present_path(name)
        if not present or getattr(PathFinder.find_spec(name, path), "origin", None):
            return None
        spec = find_spec(present)
        if spec is None:
            return None
        is_package = spec.submodule_search_locations is not None
        # Deriving from importlib.abc.Loader would add 10 ms to every start.
        return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        present = import_module(_present_path(module.__name__))
        if hasattr(present, "__path__"):
            # With the present package's folder, Python would load each of its modules a second time.
            vars(module)["__getattr__"] = lambda name: (
                import_module(path)
                if (path := f"{module.__name__}.{name}") in _RENAMED
                else getattr(present, name)
            )
        else:
            for released, name in _RENAMED.get(module.__name__, {}).items():
                setattr(present, released, getattr(present, name))
            sys.modules[module.__name__] = present


def _present_path(name: str) -> str:
    """Return the present path of a released module, or "" if it hasn't moved."""
    released = max((each for each in _MOVED if f"{name}.".startswith(f"{each}.")), key=len, default="")
    return released and _MOVED[released] + name.removeprefix(released)
