"""Remembers the results of functions whose arguments are a team's certificates, which may be large."""

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import wraps
from hashlib import sha256
from typing import Any, Final, TypeVar, cast

from cachetools import LRUCache
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

__all__ = ["memoized"]

_MAX_BYTES: Final = 8 << 20
"""For each function: thousands of ordinary results, or 40 bundles with all of a system's CAs."""
_ENTRY_BYTES: Final = 2048
_MAX_PLAIN_KEY: Final = 256

_F = TypeVar("_F", bound=Callable[..., object])


def memoized(function: _F) -> _F:
    """Like `functools.lru_cache`, but it keeps only digests of the arguments, and counts bytes."""
    results = LRUCache[Hashable, object](_MAX_BYTES, getsizeof=lambda kept: _ENTRY_BYTES + _bytes_in(kept))

    @wraps(function)
    def remembering(*arguments: Hashable) -> object:
        key = _key_of(arguments)
        with suppress(KeyError):
            return results[key]
        result = function(*arguments)
        with suppress(ValueError):  # it is larger than the whole cache
            results[key] = result
        return result

    return cast(_F, remembering)


def _key_of(value: Any) -> Hashable:
    if isinstance(value, str):
        return value if len(value) <= _MAX_PLAIN_KEY else _key_of(value.encode(errors="surrogatepass"))
    if isinstance(value, bytes):
        return sha256(value).digest()
    if isinstance(value, x509.Certificate):
        return value.fingerprint(SHA256())
    parts = _parts_of(value)
    return value if parts is None else tuple(map(_key_of, parts))


def _bytes_in(value: Any) -> int:
    if isinstance(value, bytes | str):
        return len(value)
    if isinstance(value, x509.Certificate):
        return len(value.tbs_certificate_bytes) + len(value.signature)
    return sum(map(_bytes_in, _parts_of(value) or ()))


def _parts_of(value: Any) -> tuple[Any, ...] | None:
    if isinstance(value, tuple | frozenset | dict):
        return tuple(value)
    return tuple(getattr(value, field.name) for field in fields(value)) if is_dataclass(value) else None
