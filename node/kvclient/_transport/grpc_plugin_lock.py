"""Keeps calls from taking the global lock of grpc's observability plugin, unless there is a plugin.

A signal can interrupt a blocking call that holds this lock.  The event loop needs it for each call too.  So a
handler that released a lock or closed the client would wait forever, and no lease would be renewed.
"""

from contextlib import nullcontext, suppress
from functools import cache
from importlib import import_module
from typing import Any

__all__ = ["avoid_plugin_lock"]


@cache
def avoid_plugin_lock() -> None:
    with suppress(ImportError, AttributeError):  # These names are private, so another grpcio may lack them.
        module: Any = import_module("grpc._observability")
        get_plugin, state = module.get_plugin, vars(module)
        module.get_plugin = lambda: (
            get_plugin() if state.get("_OBSERVABILITY_PLUGIN", True) else nullcontext()
        )
