"""A bucket of S3 or Google Cloud Storage, or a container of Azure Blob, as a store."""

import io
import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from itertools import chain
from typing import Any, Final, TypeVar

import obstore
from kvnode.backoff import Backoff
from obstore.exceptions import BaseError, PermissionDeniedError, UnauthenticatedError

from kvtools.stores.base import PIECE_BYTES, Entry, Store, StoreOptions
from kvtools.stores.clouds import Client, connect, region_of
from kvtools.stores.errors import DeniedError, MissingError, StoreError
from kvtools.stores.pipes import written_by

__all__ = ["Bucket"]

_T = TypeVar("_T")
_FAILURES: Final = (BaseError, OSError, ValueError)
_PART_BYTES: Final = 8 << 20
_PLANNED_PARTS: Final = 5000
"""The part size is chosen for this many parts. S3 allows twice as many, which leaves room for a ``size_hint``
that is too low. Later parts can't be made larger, because Cloudflare R2 requires equal sizes."""
_PARALLEL_PARTS: Final = 3
_RECONNECT_S: Final = 0.5


class Bucket(Store):
    def __init__(self, scheme: str, bucket: str, prefix: str, options: StoreOptions) -> None:
        self._scheme = scheme
        self._bucket = bucket
        self._options = options
        self._url = f"{scheme}://{bucket}/{prefix}" if prefix else f"{scheme}://{bucket}"
        if {".", ".."} & set(prefix.split("/")):
            raise StoreError(f"{self} can't be used: a folder in a bucket can't be named '.' or '..'")
        # S3 allows empty path segments and control characters in a key, but obstore (the client library)
        # rejects them.  To avoid that check, such a prefix is appended to the endpoint's URL (`_root`)
        # instead of being prepended to each key (`_prefix`).
        has_unusual_prefix = scheme == "s3" and re.search(r"//|/$|[\x00-\x1f\x7f]", prefix)
        self._root = prefix if has_unusual_prefix else ""
        self._prefix = f"{prefix}/" if prefix and not has_unusual_prefix else ""
        self._has_checksums = False
        self._client = self._connect()

    def url(self, name: str = "") -> str:
        return f"{self._url}/{name}" if name else self._url

    def put(self, name: str, data: bytes | Iterable[bytes], *, size_hint: int = 0) -> int:
        part_bytes = max(_PART_BYTES, size_hint // _PLANNED_PARTS)

        def copy(file: io.BufferedIOBase) -> None:
            for piece in [data] if isinstance(data, bytes) else data:
                for start in range(0, len(piece), PIECE_BYTES):
                    file.write(piece[start : start + PIECE_BYTES])

        def send(client: Client) -> None:
            pieces = iter(body)
            content = pieces if is_large else b"".join(pieces)
            key = self._prefix + name
            obstore.put(
                client,
                key,
                content,
                use_multipart=is_large,
                chunk_size=part_bytes,
                max_concurrency=_PARALLEL_PARTS,
            )

        # `written_by` reads `data` in a separate thread.  The data may itself be a download from a bucket,
        # and one obstore call can't run inside another on the same thread.
        with closing(written_by(copy)) as source:
            body = _Body(source, (_PARALLEL_PARTS + 2) * part_bytes)
            # Read ahead, to find out whether the data needs a multipart upload.
            is_large = any(body.size > part_bytes for _ in body)
            try:
                self._call(name, "written", send, lambda: body.is_repeatable)
            finally:
                if body.error is not None:
                    raise body.error
        return body.size

    def get(self, name: str) -> Iterator[bytes]:
        options: Any = {}
        position = failures = 0
        backoff = Backoff(0.2, 30)
        while True:
            answer = self._call(
                name, "read", lambda client: obstore.get(client, self._prefix + name, options=options)
            )
            size, tag = answer.meta["size"], answer.meta["e_tag"]
            try:
                for piece in answer.stream(PIECE_BYTES):
                    position = position + len(piece)
                    failures = 0
                    backoff.reset()
                    yield bytes(piece)
            except _FAILURES as error:
                failures += 1
                if failures > self._options.retries:
                    raise _as_store_error(self.url(name), "read", error) from error
                time.sleep(backoff.take_s())
                if position < size:
                    # The ETag makes sure that the rest belongs to the same file.
                    options.update({"range": (position, size)}, **({"if_match": tag} if tag else {}))
                    continue
            return

    def exists(self, name: str) -> bool:
        with suppress(MissingError):
            return bool(self._call(name, "read", lambda client: obstore.head(client, self._prefix + name)))
        return False

    def delete(self, name: str) -> None:
        with suppress(MissingError):
            self._call(name, "deleted", lambda client: obstore.delete(client, self._prefix + name))

    def scan(self, folder: str = "") -> Iterator[Entry]:
        return self.scan_after(folder, "")

    def scan_after(self, folder: str, name: str) -> Iterator[Entry]:
        if self._root:
            raise StoreError(f"{self} can't be listed: its name has '//' or a control character")
        top = (self._prefix + folder).rstrip("/") or None

        def begin(client: Client) -> Iterator[Any]:
            pages = iter(
                obstore.list(client, top, offset=self._prefix + name if name else None, chunk_size=1000)
            )
            return chain(next(pages, ()), chain.from_iterable(pages))

        objects = self._call(folder, "listed", begin)
        try:
            for meta in objects:
                # Skip the placeholder that web consoles create for a folder.
                if (path := meta["path"]) != top:
                    yield Entry(
                        path.removeprefix(self._prefix), meta["size"], meta["last_modified"].timestamp()
                    )
        except _FAILURES as error:
            raise _as_store_error(self.url(folder), "listed", error) from error

    def _connect(self) -> Client:
        try:
            return connect(
                self._scheme, self._bucket, self._options, root=self._root, has_checksums=self._has_checksums
            )
        except _FAILURES as error:
            raise _as_store_error(self._url, "opened", error) from error

    def _call(
        self,
        name: str,
        verb: str,
        call: Callable[[Client], _T],
        can_repeat: Callable[[], bool] = lambda: True,
    ) -> _T:
        retries_left = 2  # one retry to correct the region, and one to turn on checksums
        while True:
            client = self._client
            try:
                return call(client)
            except _FAILURES as error:
                is_early = time.monotonic() < self._options.patient_until_s
                if is_early and _is_unconnected(error) and can_repeat():
                    time.sleep(_RECONNECT_S)
                    continue
                if not (
                    retries_left
                    and can_repeat()
                    and (client is not self._client or self._reconnect_after(str(error)))
                ):
                    raise _as_store_error(self.url(name), verb, error) from error
                retries_left -= 1

    def _reconnect_after(self, error_text: str) -> bool:
        """Reconnect with checksums or another region if the error calls for that. Return whether to retry."""
        if self._scheme != "s3":
            return False
        if not self._has_checksums and re.search(r"content-?md5|x-amz-(sdk-)?checksum", error_text, re.I):
            # A bucket with Object Lock requires checksums on uploads.  They are off by default, because
            # Cloudflare R2 and some other stores reject them.
            self._has_checksums = True
        elif re.search(r"redirect|400 Bad", error_text, re.I) and (
            region := region_of(self._bucket, self._options)
        ):
            self._options = replace(self._options, region=region)
        else:
            return False
        self._client = self._connect()
        return True


class _Body:
    """The pieces of an upload. They are buffered for a retry until more than ``limit`` bytes were read."""

    def __init__(self, source: Iterator[bytes], limit: int) -> None:
        self.size = 0
        self.error: BaseException | None = None
        self._source = source
        self._limit = limit
        self._buffered: list[bytes] = []

    @property
    def is_repeatable(self) -> bool:
        return self.size <= self._limit and self.error is None

    def __iter__(self) -> Iterator[bytes]:
        return chain(iter(self._buffered), iter(self._next, None))

    def _next(self) -> bytes | None:
        try:
            piece = next(self._source, None)
        except BaseException as error:
            self.error = error
            raise
        if piece is not None:
            self.size += len(piece)
            self._buffered.append(piece)
            if not self.is_repeatable:
                self._buffered.clear()
        return piece


def _is_unconnected(error: Exception) -> bool:
    """Whether the name didn't resolve or nobody took the connection. obstore has no exception for that."""
    return re.search(r'"(tcp connect|dns) error"|\bConnect,\s*TimedOut', str(error)) is not None


def _as_store_error(url: str, verb: str, error: Exception) -> StoreError:
    """Shorten one of obstore's long errors to the store's own message, or to the innermost cause."""
    summary, _, details = str(error).partition("\n\nDebug source:")
    # If one of our callbacks raises a StoreError, obstore wraps its text in another exception.  Extract the
    # original message.
    if own_message := summary.partition(f"{StoreError.__name__}: ")[2]:
        return StoreError(f"{url} can't be {verb}: {own_message.strip()}")
    messages = [found[1] for tag in ("Code", "Message") if (found := re.search(f"<{tag}>([^<\n]+)", summary))]
    # A URL's query may hold a signature.
    cause = ": ".join(messages) or " ".join(re.sub(r"(https?://[^\s?]*)\?\S*", r"\1", summary).split())[:500]
    if certificate := re.search(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)", details):
        cause = f"the store's certificate is not trusted ({certificate[1]}). Check its names and its CA"
    elif not messages and (inner := re.findall(r'message: "([^"]+)"|(TimedOut)|"(dns error)"', details)):
        cause += f": {''.join(inner[-1])}"
    is_about_file = verb in ("read", "deleted") and not re.search("NoSuchBucket|ContainerNotFound", cause)
    if isinstance(error, FileNotFoundError) and is_about_file:
        return MissingError(f"{url} does not exist")
    # obstore has no specific exception for a denied listing.
    is_denied = isinstance(error, PermissionDeniedError | UnauthenticatedError) or "status: 403," in details
    kind = DeniedError if is_denied else StoreError
    return kind(f"{url} can't be {verb}: {cause}")
