"""Keys and ranges of keys, in the form that requests use.

Requests have the fields ``key`` and ``range_end``: an empty ``range_end`` means the single key, a NUL byte
means no upper bound, and anything else is the exclusive end.
"""

from dataclasses import dataclass

from kvclient._bounds import NUL, bounds_from, bounds_of_prefix, prefix_end

__all__ = [
    "KeyRange",
    "Keys",
    "as_bytes",
    "as_text",
    "as_value",
    "deletable",
    "everything",
    "from_key",
    "key_range",
    "prefix",
    "prefix_end",
]


@dataclass(frozen=True, slots=True)
class KeyRange:
    """A key or a range of keys, as in requests."""

    key: bytes
    range_end: bytes = b""


_EVERYTHING = KeyRange(NUL, NUL)

Keys = str | bytes | KeyRange
"""One key, or a range made by `prefix`, `from_key`, `everything` or `KeyRange`."""


def as_bytes(text: str | bytes, name: str = "a key") -> bytes:
    """Encode text as UTF-8.  Bytes in command-line arguments that aren't UTF-8 are preserved.

    Raises:
        TypeError: ``text``, which the message calls ``name``, is neither text nor bytes.
    """
    if isinstance(text, str):
        return text.encode("utf-8", "surrogateescape")
    if isinstance(text, bytes | bytearray | memoryview):
        return bytes(text)
    raise TypeError(f"{name} must be str or bytes, not {type(text).__name__}")


def as_value(value: str | bytes) -> bytes:
    """Encode a value like `as_bytes`."""
    return as_bytes(value, "a value")


def as_text(key: bytes) -> str:
    """Decode a key, so that `as_bytes` returns the same bytes even if they aren't UTF-8."""
    return key.decode("utf-8", "surrogateescape")


def prefix(key: str | bytes) -> KeyRange:
    """Return the range of all keys that begin with ``key``; all keys if it is empty."""
    return KeyRange(*bounds_of_prefix(as_bytes(key)))


def from_key(key: str | bytes) -> KeyRange:
    """Return the range of ``key`` and all keys after it, in byte order."""
    return KeyRange(*bounds_from(as_bytes(key)))


def everything() -> KeyRange:
    """Every key.  Only this spelling deletes them all."""
    return _EVERYTHING


def deletable(keys: Keys) -> KeyRange:
    """Like `key_range`, but refuse all keys by way of an empty prefix, which is usually an unset variable."""
    if (found := key_range(keys)) == _EVERYTHING and found is not _EVERYTHING:
        raise ValueError("an empty prefix would delete every key; for that, delete kvclient.everything()")
    return found


def key_range(keys: Keys) -> KeyRange:
    """Return ``keys`` as a `KeyRange`."""
    return keys if isinstance(keys, KeyRange) else KeyRange(as_bytes(keys))
