"""The table of the kinds of resources that the operator serves."""

from importlib import import_module
from typing import Final

from kvoperator.base.kind import Kind

__all__ = ["all_kinds"]

_FOLDERS: Final = ("cluster", "snapshot", "user")
"""Each has a module `kind` that defines `KIND`."""


def all_kinds() -> list[Kind]:
    return [import_module(f"kvoperator.{folder}.kind").KIND for folder in _FOLDERS]
