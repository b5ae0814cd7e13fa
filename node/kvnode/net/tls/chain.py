"""Refuses chains that OpenSSL has verified, but that a member must not accept.

These checks run after each handshake, on every Python.  They don't depend on ``tls.openssl``.
"""

import ssl
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any

from kvnode.net.tls.files import has_issued
from kvnode.net.tls.names import common_name

__all__ = [
    "MAX_INTERMEDIATES",
    "ChainError",
    "Issuers",
    "checked_issuers",
    "is_anchored",
    "issuers_above",
    "traced_chain",
    "traced_issuers",
    "verified_chain",
]

#: Maximum number of intermediate CAs between a leaf certificate and the trusted CA.
MAX_INTERMEDIATES = 10
#: DER tags of the version and extensions fields, and the encoded OID of basic constraints (RFC 5280 section
#: 4).
_VERSION, _EXTENSIONS, _BASIC_CONSTRAINTS = 0xA0, 0xA3, bytes.fromhex("0603551d13")

#: The serial number and the issuer's name of each CA, formatted as the ``ssl`` module does.
Issuers = tuple[tuple[str, Any], ...]


class ChainError(Exception):
    """The message says why the other side's chain is refused."""


def checked_issuers(connection: ssl.SSLObject) -> Issuers:
    """Return the serial number and the issuer of each CA in the other side's chain.

    Raises:
        ChainError: The chain is refused.
    """
    if connection.session_reused:
        raise ChainError("the session was resumed, so its certificate was not checked against today's CAs")
    chain = _verified_chain(connection)
    issuers = [ca.get_info() for ca in chain[1:]]
    if len(issuers) > MAX_INTERMEDIATES + 1:
        raise ChainError(f"the chain has more than {MAX_INTERMEDIATES} intermediate CAs")
    if issuers and not _is_valid_anchor(chain[-1]):
        name = common_name(issuers[-1]) or ""
        raise ChainError(f"invalid CA certificate; it has no basic constraints (subject /CN={name})")
    return tuple((info["serialNumber"], info["issuer"]) for info in issuers)


def issuers_above(connection: ssl.SSLObject) -> Issuers:
    """Return the CAs that lie between the end of the verified chain and its root.

    OpenSSL stops at the first trusted CA, which may be an intermediate.  The revocation check also needs the
    trusted CAs that have issued that intermediate.
    """
    last = verified_chain(connection)[-1]
    trusted = frozenset(connection.context.get_ca_certs(binary_form=True))
    return traced_issuers(last, frozenset(), trusted) or ()


@lru_cache(maxsize=256)
def traced_issuers(certificate: bytes, sent: frozenset[bytes], trusted: frozenset[bytes]) -> Issuers | None:
    """Return the serial number and issuer of each CA in ``traced_chain``, or None if there is no chain."""
    chain = traced_chain(certificate, sent, trusted)
    return tuple(map(_serial_and_issuer, chain[1:])) if chain else None


@lru_cache(maxsize=256)
def traced_chain(certificate: bytes, sent: frozenset[bytes], trusted: frozenset[bytes]) -> Sequence[bytes]:
    """Build a certificate's chain from signatures, all in DER.  Return [] if it reaches no trusted CA.

    The result has the CAs of every path, so that a client can't hide a revoked CA by sending another.

    Raises:
        ChainError: The other side has sent too many certificates.
    """
    trusted = frozenset(map(_without_trust_settings, trusted))
    if len(sent - trusted - {certificate}) > MAX_INTERMEDIATES + 1:
        raise ChainError(f"the chain has more than {MAX_INTERMEDIATES} intermediate CAs")
    chain = [certificate]
    for child in chain:
        if not has_issued(child, child):
            candidates = trusted if child in trusted else trusted | sent
            chain += [ca for ca in candidates.difference(chain) if has_issued(ca, child)]
    return [] if trusted.isdisjoint(chain) else chain


def verified_chain(connection: ssl.SSLObject) -> list[bytes]:
    """Return the other side's certificate and its CAs up to the trust anchor, as DER."""
    return [ssl.PEM_cert_to_DER_cert(link.public_bytes()) for link in _verified_chain(connection)]


def is_anchored(chain: Sequence[bytes], trusted: frozenset[bytes]) -> bool:
    """Return whether a chain verified earlier still leads to a trusted subject and key.  Ignores expiry."""
    return any(_is_trusted(certificate, trusted) for certificate in reversed(chain))


@lru_cache(maxsize=256)
def _is_trusted(certificate: bytes, trusted: frozenset[bytes]) -> bool:
    issuer, subject, key = _names_and_key(certificate)
    cas = {_names_and_key(ca)[1:]: ca for ca in trusted}
    return (subject, key) in cas or any(
        name == issuer and has_issued(_without_trust_settings(ca), certificate)
        for (name, _), ca in cas.items()
    )


@lru_cache(maxsize=1024)
def _names_and_key(certificate: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the issuer, the subject and the public key.  They may be empty if the certificate is damaged."""
    fields = [content for tag, content in _elements(_unwrap(_unwrap(certificate))) if tag != _VERSION]
    return (fields[2], fields[4], fields[5]) if len(fields) > 5 else (b"", b"", b"")


def _without_trust_settings(der: bytes) -> bytes:
    """Cut off what follows the certificate in a TRUSTED CERTIFICATE, which ``cryptography`` refuses."""
    content = _unwrap(der)
    return der[: der.index(content) + len(content)]


def _serial_and_issuer(der: bytes) -> tuple[str, Any]:
    # Imported here, because the import takes a tenth of a second.
    from cryptography import x509

    ca = x509.load_der_x509_certificate(der)
    return f"{ca.serial_number:X}", tuple(((part.oid.dotted_string, str(part.value)),) for part in ca.issuer)


def _verified_chain(connection: ssl.SSLObject) -> Sequence[Any]:
    # The public method needs Python 3.13, and doesn't decode the certificates.
    return connection._sslobj.get_verified_chain()  # type: ignore[attr-defined, no-any-return]


@lru_cache(maxsize=256)
def _is_valid_anchor(trusted: Any) -> bool:
    """Return whether the trust anchor of a chain may issue certificates: it must be a CA or a root.

    If the anchor has basic constraints, OpenSSL has checked them.  If not, OpenSSL relies on the key usage or
    the Netscape certificate type.  A client whose own certificate is in the CA file could then issue
    certificates for other names.
    """
    der = ssl.PEM_cert_to_DER_cert(trusted.public_bytes())
    # An X.509 version 1 certificate can't have basic constraints.  It needs no check here, because OpenSSL
    # accepts it as an issuer only if it is a root.
    return trusted.get_info()["version"] == 1 or _has_basic_constraints(der) or has_issued(der, der)


def _has_basic_constraints(certificate: bytes) -> bool:
    # Parse the DER here: ``cryptography`` refuses some CAs that OpenSSL and Go read, and is slow to import.
    fields = dict(_elements(_unwrap(_unwrap(certificate))))
    extensions = _elements(_unwrap(fields.get(_EXTENSIONS, b"")))
    return any(extension.startswith(_BASIC_CONSTRAINTS) for _, extension in extensions)


def _unwrap(der: bytes) -> bytes:
    """Return the content of the first element."""
    return next((content for _, content in _elements(der)), b"")


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of consecutive DER elements."""
    while len(der) >= 2:
        start, size = 2, der[1]
        if size & 0x80:
            start += size & 0x7F
            size = int.from_bytes(der[2:start])
        yield der[0], der[start : start + size]
        der = der[start + size :]
