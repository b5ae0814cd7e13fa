"""Extracts keys from the first bytes of a request, for log messages.  It returns no value or password."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvnode.base.proto_fields import fields

__all__ = ["keys_in"]

MAX_KEYS: Final = 4
KEY_BYTES: Final = 256
MAX_DEPTH: Final = 8

#: For each message, the numbers of the fields that lead to keys.  A request has the name of its method.
_FIELDS: Final = {
    "Range": {1: "key", 2: "range_end"},
    "DeleteRange": {1: "key", 2: "range_end"},
    "Put": {1: "key"},
    "Txn": {1: "Compare", 2: "RequestOp", 3: "RequestOp"},
    "Compare": {3: "key", 64: "range_end"},
    "RequestOp": {1: "Range", 2: "Put", 3: "DeleteRange", 4: "Txn"},
    "Lock": {1: "key"},
    "Unlock": {1: "key"},
    "Campaign": {1: "key"},
    "Leader": {1: "key"},
    "Proclaim": {1: "Leader"},
    "Resign": {1: "Leader"},
}


def keys_in(path: str, beginning: bytes) -> list[str]:
    """Return the first few keys and ranges of a request, which may be cut off or malformed."""
    return list(dict.fromkeys(_keys(path.rpartition("/")[2], beginning, 0)))[:MAX_KEYS]


def _keys(message: str, data: bytes, depth: int) -> Iterator[str]:
    names, bounds = _FIELDS.get(message, {}), {}
    with suppress(ValueError):
        for number, content in fields(data, may_be_cut=True):
            name = names.get(number)
            if name is None or isinstance(content, int):
                continue
            if name in ("key", "range_end"):
                bounds[name] = repr(content[:KEY_BYTES])[2:-1]
            elif depth < MAX_DEPTH:
                yield from _keys(name, content, depth + 1)
    if bounds:
        yield " .. ".join(bounds.values())
