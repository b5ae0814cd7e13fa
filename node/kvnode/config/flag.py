"""Declares a flag as a field of ``NodeConfig``.

The flag takes its name and type from the field.  This one declaration defines the command-line flag, the
environment variable, the key in the configuration file, and the entries in ``--help`` and the reference page.
"""

import re
from collections.abc import Callable
from dataclasses import field, fields
from enum import Enum, StrEnum
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, get_args

from kvnode.config.urls import Url, parse_listen_urls
from kvnode.config.values import parse_bool, parse_duration_s, parse_int, parse_list

__all__ = ["ConfigError", "Flag", "Treatment", "flag", "flags_of"]

#: How values of a field's type are read.
_PARSERS: dict[object, Callable[[str], Any]] = {
    str: str,
    int: parse_int,
    bool: parse_bool,
    float: parse_duration_s,
    Path: Path,
    tuple[str, ...]: parse_list,
    frozenset[str]: lambda text: frozenset(parse_list(text)),
    tuple[Url, ...]: parse_listen_urls,
}
#: A field's name ends in its unit, a flag's doesn't.
_UNIT = re.compile("_(ms|s|years)$")


class ConfigError(ValueError):
    """Settings that can't work.

    The message is a whole sentence.  With ``field``, the caller puts the flag and its value before it.
    """

    def __init__(self, message: str, field: str = "", value: object = None) -> None:
        super().__init__(message)
        self.field = field
        self.value = value


class Treatment(Enum):
    """What happens to a flag."""

    USED = "used"
    #: It has become a feature gate.
    GATE = "gate"
    IGNORED = "ignored"
    REFUSED = "refused"


class Flag(NamedTuple):
    """One flag.  Its default and bounds are strings, as a user writes them."""

    name: str
    #: Shown in the help, and used if nothing else sets a value.
    default: str
    text: str = ""
    #: Raises ValueError with what is wrong with the value.
    parse: Callable[[str], Any] = str
    at_least: str = ""
    at_most: str = ""
    #: Title above this flag and the next ones in the help.
    section: str = ""
    treatment: Treatment = Treatment.USED

    @property
    def is_switch(self) -> bool:
        """True if the name alone means "true"."""
        return self.parse is parse_bool

    def check(self, field: str, value: Any) -> None:
        """Raise `ConfigError` if a value is out of bounds."""
        if self.at_least and value < self.parse(self.at_least):
            raise ConfigError(f"must be at least {self.at_least}", field, value)
        if self.at_most and value > self.parse(self.at_most):
            raise ConfigError(f"must be at most {self.at_most}", field, value)


def flag(
    default: str,
    text: str,
    parse: Callable[[str], Any] | None = None,
    *,
    at_least: str = "",
    at_most: str = "",
    section: str = "",
) -> Any:
    """Return a dataclass field that is a flag.

    Args:
        default: As a user would write it.  If it is in angle brackets, ``kvnode.cli`` computes the value.
        text: Its meaning, for the help.
        parse: Reads a value; by default, the field's type says how.
        at_least: The lowest value allowed.
        at_most: The highest value allowed.
        section: Title above this flag and the next ones in the help.
    """
    return field(
        metadata={
            "default": default,
            "text": text,
            "parse": parse,
            "at_least": at_least,
            "at_most": at_most,
            "section": section,
        }
    )


def flags_of(settings: type) -> dict[str, Flag]:
    """Return the flags of a dataclass by the names of their fields."""
    flags = {}
    for declared in fields(settings):
        if not declared.metadata:
            continue
        name = _UNIT.sub("", declared.name).replace("_", "-")
        parse = declared.metadata["parse"] or _parser(declared.type)
        flags[declared.name] = Flag(name, **{**declared.metadata, "parse": parse})
    return flags


def _parser(kind: Any) -> Callable[[str], Any]:
    if kind in _PARSERS:
        return _PARSERS[kind]
    if isinstance(kind, type) and issubclass(kind, StrEnum):
        return partial(_choose, kind)
    parse = _parser(get_args(kind)[0])  # the type is "... | None"
    return lambda text: parse(text) if text else None


def _choose(kind: type[StrEnum], text: str) -> StrEnum:
    try:
        return kind(text)
    except ValueError:
        raise ValueError(f"must be one of {', '.join(kind)}") from None
