"""Keeps the import paths of earlier releases working for modules that have moved.

``kvclient-stubs`` does the same for type checkers.  Loggers keep the old paths as their names.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import ModuleType

__all__ = ["MovedModules", "has_moved"]

#: Old path -> current path.  A package's entry also covers its modules, unless they have their own entries.
_MOVED = {
    "kvclient._mistakes": "kvclient._base.mistakes",
    "kvclient._one_stream": "kvclient._recipes.one_stream",
    "kvclient._receipts": "kvclient._recipes.receipts",
    "kvclient._registration": "kvclient._recipes.registration",
    "kvclient._state": "kvclient._recipes.state",
    "kvclient._tracker": "kvclient._recipes.tracker",
    "kvclient._update": "kvclient._recipes.update",
    "kvclient.arguments": "kvclient._base.arguments",
    "kvclient.auth": "kvclient._services.auth",
    "kvclient.backup": "kvtools.backup",
    "kvclient.backup.download": "kvtools.changes.download",
    "kvclient.backup.errors": "kvtools.changes.errors",
    "kvclient.backup.proving": "kvtools.backup.verify",
    "kvclient.backup.reader": "kvtools.changes.reader",
    "kvclient.backup.sparing": "kvtools.changes.prefer_follower",
    "kvclient.backup.threads": "kvtools.changes.threads",
    "kvclient.callbacks": "kvclient._services.callbacks",
    "kvclient.changes": "kvclient._services.changes",
    "kvclient.channel": "kvclient._transport.channel",
    "kvclient.cli": "kvtools.ctl",
    "kvclient.client": "kvclient._services.client",
    "kvclient.cluster": "kvclient._services.cluster",
    "kvclient.connection": "kvclient._transport.connection",
    "kvclient.console": "kvtools.console",
    "kvclient.dumps": "kvtools.dumps",
    "kvclient.election": "kvclient._recipes.election",
    "kvclient.endpoints": "kvclient._transport.endpoints",
    "kvclient.environment": "kvclient._transport.environment",
    "kvclient.follow": "kvtools.migrate",
    "kvclient.follow.control": "kvclient._services.follow.control",
    "kvclient.follow.errors": "kvclient._services.follow.errors",
    "kvclient.follow.passing": "kvtools.migrate.forwarding",
    "kvclient.forking": "kvclient._transport.forking",
    "kvclient.grpc_errors": "kvclient._transport.grpc_errors",
    "kvclient.history": "kvclient._services.history",
    "kvclient.holders": "kvclient._recipes.holders",
    "kvclient.lease": "kvclient._services.lease",
    "kvclient.lock": "kvclient._recipes.lock",
    "kvclient.maintenance": "kvclient._services.maintenance",
    "kvclient.mirror": "kvclient._recipes.mirror",
    "kvclient.offline": "kvtools.offline",
    "kvclient.output": "kvtools.output",
    "kvclient.pickling": "kvclient._base.pickling",
    "kvclient.pinned": "kvclient._services.pinned",
    "kvclient.queueing": "kvclient._recipes.queueing",
    "kvclient.quotas": "kvclient._services.quotas",
    "kvclient.real_time": "kvclient._base.real_time",
    "kvclient.relocation": "kvclient._transport.relocation",
    "kvclient.repeating": "kvclient._transport.retry",
    "kvclient.session": "kvclient._recipes.session",
    "kvclient.snapshot_file": "kvtools.snapshot_file",
    "kvclient.stores": "kvtools.stores",
    "kvclient.sync.awaiting": "kvclient._compat.awaiting",
    "kvclient.sync.either": "kvclient._compat.either",
    "kvclient.takeover": "kvclient._services.takeover",
    "kvclient.tasks": "kvclient._base.tasks",
    "kvclient.tenure": "kvclient._recipes.tenure",
    "kvclient.watch": "kvclient._services.watch",
}
#: Old path of a moved module -> old name -> current name.
_RENAMED = {
    "kvclient.console.edits": {"weigh": "count_keys"},
    "kvclient.follow.passing": {"Passing": "Forwarder"},
}


class MovedModules:
    """An import finder and loader for the old paths, which no longer have a file.

    It comes first in ``sys.meta_path``.  An updated checkout keeps the old folders for their ``__pycache__``,
    and Python would import them as empty packages.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        current = _current_path(name)
        if not current or getattr(PathFinder.find_spec(name, path), "origin", None):
            return None
        spec = find_spec(current)
        if spec is None:
            return None
        is_package = spec.submodule_search_locations is not None
        # Deriving from importlib.abc.Loader would add 10 ms to every start.
        return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        current = import_module(_current_path(module.__name__))
        if hasattr(current, "__path__"):
            # Use a proxy.  With the real package's `__path__`, Python would load each submodule a second
            # time.
            module.__class__ = _MovedPackage
        else:
            for old_name, name in _RENAMED.get(module.__name__, {}).items():
                setattr(current, old_name, getattr(current, name))
            sys.modules[module.__name__] = current


class _MovedPackage(ModuleType):
    def __getattr__(self, name: str) -> object:
        if (path := f"{self.__name__}.{name}") in _RENAMED or has_moved(path):
            return import_module(path)
        return getattr(sys.modules[_current_path(self.__name__)], name)


def has_moved(name: str) -> bool:
    return name in _MOVED


def _current_path(name: str) -> str:
    """Return the current path for a module's old path, or "" if it hasn't moved."""
    old_name = name
    while old_name and old_name not in _MOVED:
        old_name = old_name.rpartition(".")[0]
    return old_name and _MOVED[old_name] + name.removeprefix(old_name)
