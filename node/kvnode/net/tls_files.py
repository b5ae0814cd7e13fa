"""Reads certificates, keys and revocation lists, in the forms in which tools and editors save them."""

import base64
import binascii
import codecs
import os
import re
import ssl
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import IO

__all__ = [
    "CertificateError",
    "Stamp",
    "as_file",
    "certificates_in",
    "file_stamp",
    "keys_in",
    "read_certificates",
    "read_key",
    "read_revoked",
    "trusts_any",
]

#: Time, size and inode of each file; it changes when a file is replaced.
Stamp = tuple[tuple[int, int, int], ...]

#: A block starts a line, so one that is commented out doesn't count.
_BLOCK = re.compile(r"^-----BEGIN ([A-Z0-9 ]+)-----((?:(?!-----).)*)-----END \1-----", re.M | re.S)
_CERTIFICATES = ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE")
#: DER starts with a sequence, here one that is longer than 127 bytes.
_DER_STARTS = (b"\x30\x81", b"\x30\x82", b"\x30\x83", b"\x30\x84")


class CertificateError(Exception):
    """A certificate, key, CA or revocation list can't be used; the message names the file."""


def file_stamp(paths: Iterable[Path | None]) -> Stamp:
    """Return a value that changes when one of the files is replaced.

    Raises:
        CertificateError: A file can't be read.
    """
    stamps = []
    for path in paths:
        if path is None:
            continue
        try:
            status = path.stat()
        except OSError as error:
            raise CertificateError(f"cannot read {path}: {error.strerror}") from error
        stamps.append((status.st_mtime_ns, status.st_size, status.st_ino))
    return tuple(stamps)


def read_certificates(path: Path) -> bytes:
    """Return a file's certificates as plain PEM.  The result is empty if the file has no PEM block."""
    blocks = list(_blocks(_read(path), "CERTIFICATE"))
    if blocks and not any(label in _CERTIFICATES for label, _ in blocks):
        raise CertificateError(f"{path} has a {blocks[0][0]}, but no CERTIFICATE")
    return b"".join(_pem(label, data) for label, data in blocks if label in _CERTIFICATES and data)


def read_key(path: Path) -> bytes:
    """Return a file's first private key as plain PEM."""
    content = _read(path)
    if b"BEGIN ENCRYPTED PRIVATE KEY" in content or b"Proc-Type: 4,ENCRYPTED" in content:
        raise CertificateError(f"the key in {path} needs a password; remove that with `openssl pkey`")
    for label, data in _blocks(content, "PRIVATE KEY"):
        if label.endswith("PRIVATE KEY") and data:
            return _pem(_key_label(data), data)
    raise CertificateError(f"{path} has no private key in PEM format (-----BEGIN PRIVATE KEY-----)")


def read_revoked(path: Path) -> dict[int, list[set[str]]]:
    """Return the serial numbers in all revocation lists of a file, each with the names of its issuers."""
    # Imported here: few members have such a list, and the import takes a tenth of a second.
    from cryptography import x509

    content = _read(path)
    lists = [data for label, data in _blocks(content, "X509 CRL") if label == "X509 CRL"]
    if len(lists) < content.count(b"-----BEGIN X509 CRL"):
        raise CertificateError(f"{path} is not a certificate revocation list: a PEM block is incomplete")
    revoked: dict[int, list[set[str]]] = {}
    try:
        for each in map(x509.load_der_x509_crl, lists or [content]):
            issuer = {str(attribute.value) for attribute in each.issuer}
            for entry in each:
                revoked.setdefault(entry.serial_number, []).append(issuer)
    except (ValueError, x509.InvalidVersion) as error:
        raise CertificateError(f"{path} is not a certificate revocation list: {error}") from error
    return revoked


def certificates_in(content: bytes) -> list[bytes]:
    """Return the certificates in a file's content, as DER."""
    return [data for label, data in _blocks(content, "CERTIFICATE") if label in _CERTIFICATES and data]


def keys_in(content: bytes) -> list[bytes]:
    """Return the private keys in a file's content, as DER."""
    return [data for label, data in _blocks(content, "PRIVATE KEY") if label.endswith("PRIVATE KEY") and data]


@lru_cache(maxsize=256)
def trusts_any(trusted: bytes, others: bytes) -> bool:
    """Return whether a CA in the file content ``others`` is in ``trusted``, or was issued by one there."""
    ours, theirs = set(certificates_in(trusted)), set(certificates_in(others))
    return not ours.isdisjoint(theirs) or any(_has_issued(ca, other) for ca in ours for other in theirs)


def _has_issued(issuer: bytes, certificate: bytes) -> bool:
    # Imported here, because the import takes a tenth of a second.
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.x509 import InvalidVersion, load_der_x509_certificate

    try:
        load_der_x509_certificate(certificate).verify_directly_issued_by(load_der_x509_certificate(issuer))
    except (ValueError, TypeError, InvalidSignature, InvalidVersion, UnsupportedAlgorithm):
        return False
    return True


@contextmanager
def as_file(content: bytes, source: Path) -> Iterator[Path]:
    """Yield the path of a file with ``content``, because ``ssl`` reads only files.  It may be ``source``."""
    if content == _read(source):
        yield source
        return
    with _file_in_memory() as file:
        file.write(content)
        file.flush()
        yield Path(f"/proc/self/fd/{file.fileno()}")


def _file_in_memory() -> IO[bytes]:
    """Return a file without a name.  It may hold a key, so it should not be on a disk."""
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("pem"), "wb")
    # Pythons that were built for an old C library, such as conda's, lack that function.
    return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise CertificateError(f"cannot read {path}: {error.strerror}") from error


def _blocks(content: bytes, der_label: str) -> Iterator[tuple[str, bytes]]:
    """Yield the label and the data of each PEM block; a damaged one has no data."""
    if content.startswith(_DER_STARTS):
        yield der_label, content
        return
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = content.decode("utf-16" if is_utf16 else "utf-8", "replace").replace("\ufeff", "")
    text = re.sub(r"(?m)^[ \t]*#.*", "", text)
    # Files that were joined may lack the line break between them.
    for label, body in _BLOCK.findall(text.replace("----------BEGIN", "-----\n-----BEGIN")):
        lines = (line for line in body.splitlines() if ":" not in line)  # without headers
        try:
            yield label, base64.b64decode("".join("".join(lines).split()), validate=True)
        except (binascii.Error, ValueError):
            yield label, b""


def _key_label(key: bytes) -> str:
    """Return the label that fits a key's encoding.  Go ignores the label, so some tools write a wrong one."""
    head_bytes = 2 + (key[1] & 0x7F if key[1:2] > b"\x7f" else 0)
    # The type of the field after the version tells the three encodings apart.
    kind = key[head_bytes + 3 : head_bytes + 4]
    return {b"\x02": "RSA PRIVATE KEY", b"\x04": "EC PRIVATE KEY"}.get(kind, "PRIVATE KEY")


def _pem(label: str, data: bytes) -> bytes:
    return ssl.DER_cert_to_PEM_cert(data).replace(" CERTIFICATE-----", f" {label}-----").encode()
