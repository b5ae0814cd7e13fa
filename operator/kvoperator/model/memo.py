"""Remembers the results of functions whose arguments are a team's certificates, which may be large."""

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import wraps
from operator import itemgetter
from typing import Any, Final, TypeVar, cast

from cachetools import LRUCache
from cryptography import x509

__all__ = ["memoized"]

_MAX_BYTES: Final = 2 << 20
"""Of each function's arguments: about 2,000 ordinary certificates."""
_ENTRY_BYTES: Final = 256

_F = TypeVar("_F", bound=Callable[..., object])


def memoized(function: _F) -> _F:
    """Like `functools.lru_cache`, but it limits the arguments' bytes instead of their number."""
    results = LRUCache[Hashable, tuple[object, int]](_MAX_BYTES, getsizeof=itemgetter(1))

    @wraps(function)
    def remembering(*arguments: Hashable) -> object:
        with suppress(KeyError):
            return results[arguments][0]
        result = function(*arguments)
        if (size := _ENTRY_BYTES + _bytes_in(arguments)) <= _MAX_BYTES:
            results[arguments] = result, size
        return result

    return cast(_F, remembering)


def _bytes_in(value: Any) -> int:
    if isinstance(value, bytes | str):
        return len(value)
    if isinstance(value, x509.Certificate):
        return len(value.tbs_certificate_bytes) + len(value.signature)
    if is_dataclass(value):
        return sum(_bytes_in(getattr(value, field.name)) for field in fields(value))
    return sum(map(_bytes_in, value)) if isinstance(value, tuple) else 0
