"""Compresses with zstd and encrypts with age, so that `age -d -i KEY FILE | zstd -d` reads the result."""

import io
import secrets
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from kvtools.stores.base import PIECE_BYTES
from kvtools.stores.errors import DamagedError, WrongKeyError
from kvtools.stores.key import Key
from kvtools.stores.pipes import Source, written_by

__all__ = ["pack", "suffix", "unpack"]

_AGE: Final = b"age-encryption.org/"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"


def suffix(key: Key | None = None, compress: bool = True) -> str:
    """The file extension for what `pack` writes with these arguments."""
    return (".zst" if compress else "") + (".age" if key else "")


def pack(pieces: Iterable[bytes], key: Key | None = None, *, compress: bool = True) -> Iterator[bytes]:
    """The packed file. With a key, ``pieces`` is read in another thread."""
    packed = _compressed(pieces) if compress else iter(pieces)
    return _encrypted(packed, key) if key else packed


def unpack(pieces: Iterable[bytes], key: Key | None = None, *, name: str = "the file") -> Iterator[bytes]:
    """The content of a file. Its first bytes tell how it is packed.

    With a key, it must be encrypted. Without one, a plain file passes unchanged.

    Damage may show only at the end, so rely on nothing before the iterator has ended.

    Raises:
        DamagedError, WrongKeyError
    """
    start, pieces = _peek(pieces)
    if start.startswith(_AGE):
        start, pieces = _peek(_decrypted(pieces, key, name))
    elif key is not None and not key.allows_unencrypted:
        # Whoever can write to the store could otherwise plant data without knowing the key.
        raise WrongKeyError(
            f"{name} is not encrypted; if you trust it, leave the key out, or use kvctl's --allow-unencrypted"
        )
    yield from _decompressed(pieces, name) if start.startswith(_ZSTD) else pieces


def _peek(pieces: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    start = b""
    rest = iter(pieces)
    while len(start) < len(_AGE) and (piece := next(rest, None)) is not None:
        start += piece
    return start, chain([start], rest)


def _compressed(pieces: Iterable[bytes]) -> Iterator[bytes]:
    import zstandard

    compressor = zstandard.ZstdCompressor(level=1, write_checksum=True).compressobj()
    yield from filter(None, map(compressor.compress, pieces))
    yield compressor.flush()


def _decompressed(pieces: Iterable[bytes], name: str) -> Iterator[bytes]:
    import zstandard

    # Only `stream_reader` limits the size of its output, but it doesn't notice a truncated file. So append a
    # frame with a random marker. The marker is decoded only if the file's last frame was complete.
    marker = secrets.token_bytes(16) * 16
    source = Source(chain(pieces, [zstandard.compress(marker)]))
    file = io.BufferedReader(source)
    reader = zstandard.ZstdDecompressor().stream_reader(file, PIECE_BYTES, read_across_frames=True)
    tail = b""
    try:
        while piece := reader.read(PIECE_BYTES):
            if tail and len(piece) >= len(marker):
                yield tail
                tail = b""
            tail += piece
    except zstandard.ZstdError as error:
        source.check()
        raise DamagedError(f"{name} is damaged or cut off: {error}") from error
    source.check()
    if not tail.endswith(marker):
        raise DamagedError(f"{name} is damaged or cut off: its compressed data have no end")
    yield tail[: -len(marker)]


def _encrypted(pieces: Iterable[bytes], key: Key) -> Iterator[bytes]:
    import pyrage

    source = Source(pieces)
    file = io.BufferedReader(source, PIECE_BYTES)
    yield from written_by(lambda output: pyrage.encrypt_io(file, output, list(key.recipients)))
    source.check()


def _decrypted(pieces: Iterable[bytes], key: Key | None, name: str) -> Iterator[bytes]:
    import pyrage

    if key is None or not key.identities:
        raise WrongKeyError(f"{name} is encrypted, and no secret key was given")
    source = Source(pieces)
    file = io.BufferedReader(source, PIECE_BYTES)
    try:
        yield from written_by(lambda output: pyrage.decrypt_io(file, output, list(key.identities)))
    except (pyrage.DecryptError, OSError) as error:
        source.check()
        if "no matching keys" in str(error).lower():
            raise WrongKeyError(f"{name} is encrypted with another key, or its start is damaged") from error
        raise DamagedError(f"{name} is damaged or cut off: {error}") from error
    source.check()
