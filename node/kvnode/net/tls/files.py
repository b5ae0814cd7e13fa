"""Reads a member's files of certificates, keys and revocation lists."""

import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvnode import pem
from kvnode.system import private_file

__all__ = [
    "CertificateError",
    "Stamp",
    "as_file",
    "file_stamp",
    "has_issued",
    "read_certificates",
    "read_key",
    "read_revoked",
    "trusts_any",
]

#: Modification time, size and inode of each file.  It changes when a file is replaced.
Stamp = tuple[tuple[int, int, int], ...]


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
    content = _read(path)
    labels = [label for label, _ in pem.blocks(content, "CERTIFICATE")]
    if labels and set(labels).isdisjoint(pem.CERTIFICATE_LABELS):
        raise CertificateError(f"{path} has a {labels[0]}, but no CERTIFICATE")
    return b"".join(pem.plain_certificates(content))


def read_key(path: Path) -> bytes:
    """Return a file's first private key as plain PEM."""
    content = _read(path)
    if pem.needs_password(content):
        raise CertificateError(f"the key in {path} needs a password; remove that with `openssl pkey`")
    if key := pem.plain_key(content):
        return key
    raise CertificateError(f"{path} has no private key in PEM format (-----BEGIN PRIVATE KEY-----, in UTF-8)")


def read_revoked(path: Path) -> dict[int, list[set[str]]]:
    """Return the serial numbers in all revocation lists of a file, each with the names of its issuers."""
    # Imported here: few members have such a list, and the import takes a tenth of a second.
    from cryptography import x509

    content = _read(path)
    lists = [data for label, data in pem.blocks(content, "X509 CRL") if label == "X509 CRL"]
    if len(lists) < content.count(b"-----BEGIN X509 CRL"):
        raise CertificateError(f"{path} is not a certificate revocation list: a PEM block is incomplete")
    revoked: dict[int, list[set[str]]] = {}
    try:
        for crl in map(x509.load_der_x509_crl, lists or [content]):
            issuer = {str(attribute.value) for attribute in crl.issuer}
            for entry in crl:
                revoked.setdefault(entry.serial_number, []).append(issuer)
    except (ValueError, x509.InvalidVersion) as error:
        raise CertificateError(f"{path} is not a certificate revocation list: {error}") from error
    return revoked


def trusts_any(trusted: bytes, others: bytes) -> bool:
    """Return whether any CA in ``others`` is in ``trusted`` or issued by a CA in it.  Both are file data."""
    ours, theirs = set(pem.certificates_in(trusted)), set(pem.certificates_in(others))
    if not ours.isdisjoint(theirs):
        return True
    by_subject = _by_name(ours, "subject")
    issued = _by_name(theirs, "issuer")
    pairs = [(ca, other) for name in issued for other in issued[name] for ca in by_subject.get(name, ())]
    # If too many pairs fit by their names, one is assumed to fit by its signature too.
    return len(pairs) > pem.MAX_SIGNATURE_CHECKS or any(has_issued(ca, other) for ca, other in pairs)


def _by_name(certificates: Iterable[bytes], field: str) -> dict[object, list[bytes]]:
    from cryptography.x509 import InvalidVersion, load_der_x509_certificate

    groups: dict[object, list[bytes]] = {}
    for data in certificates:
        # Some public roots cause deprecation warnings.
        with suppress(ValueError, InvalidVersion), warnings.catch_warnings(action="ignore"):
            groups.setdefault(getattr(load_der_x509_certificate(data), field), []).append(data)
    return groups


def has_issued(issuer: bytes, certificate: bytes) -> bool:
    """Return whether ``certificate`` names ``issuer`` as its issuer and is signed by it.  Both are DER."""
    # Imported here, because the import takes a tenth of a second.
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import padding, rsa
    from cryptography.x509 import InvalidVersion, load_der_x509_certificate

    try:
        ca, signed = load_der_x509_certificate(issuer), load_der_x509_certificate(certificate)
        key, digest = ca.public_key(), signed.signature_hash_algorithm
        if isinstance(key, rsa.RSAPublicKey) and isinstance(digest, hashes.SHA1):
            # Old roots are signed with RSA and SHA-1, which ``verify_directly_issued_by`` refuses.
            key.verify(signed.signature, signed.tbs_certificate_bytes, padding.PKCS1v15(), digest)
            return signed.issuer == ca.subject
        signed.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature, InvalidVersion, UnsupportedAlgorithm):
        return False
    return True


@contextmanager
def as_file(content: bytes, source: Path) -> Iterator[Path]:
    """Yield the path of a file with ``content``, because ``ssl`` reads only files.  It may be ``source``."""
    if content == _read(source):
        yield source
        return
    # The content may be a key, so it should not be on a disk.
    with private_file(content) as path:
        yield path


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise CertificateError(f"cannot read {path}: {error.strerror}") from error
