"""Decodes certificates, and builds their chains to a trusted CA by the same rules as the members."""

from collections.abc import Iterator
from itertools import count
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_der_private_key
from kvnode.pem import MAX_SIGNATURE_CHECKS, certificates_in, keys_in

from kvoperator.model.memo import memoized

__all__ = ["Chain", "chain_to", "decode", "end_s", "has_key_of", "start_s"]

Chain = tuple[x509.Certificate, ...]

_MAX_CERTIFICATES: Final = 11
"""Members accept a leaf certificate and ten intermediate CAs."""


def start_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_before_utc.timestamp()


def end_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


@memoized
def decode(content: bytes) -> Chain | None:
    """Decode the certificates in a PEM file, or return None if any of them can't be decoded.

    None doesn't prove that the file is invalid, because the members' parser is less strict.
    """
    try:
        certificates = tuple(map(x509.load_der_x509_certificate, certificates_in(content)))
        for certificate in certificates:
            _ = certificate.subject, certificate.extensions  # these are decoded on first use
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return None
    return certificates


@memoized
def has_key_of(content: bytes, certificate: x509.Certificate) -> bool | None:
    """Whether the first key in a file belongs to the certificate. None if there is no usable key."""
    try:
        # The validation takes 50 ms, and this key signs nothing.
        key = load_der_private_key(keys_in(content)[0], None, unsafe_skip_rsa_key_validation=True)
        return key.public_key() == certificate.public_key()
    except UnsupportedAlgorithm:
        return True
    except (IndexError, ValueError, TypeError):
        return None


def chain_to(trusted: Chain, presented: Chain, now_s: float) -> Chain:
    """The best chain from the first presented certificate to a trusted one; empty if there is none.

    It prefers a chain that is valid now, and then the one that expires last. So an old CA that remains in the
    file does no harm.
    """

    def rank(chain: Chain) -> tuple[bool, float]:
        return all(start_s(certificate) <= now_s <= end_s(certificate) for certificate in chain), min(
            map(end_s, chain)
        )

    return max(_all_chains(trusted, presented), key=rank, default=())


@memoized
def _all_chains(trusted: Chain, presented: Chain) -> tuple[Chain, ...]:
    unused = list(presented[1:_MAX_CERTIFICATES])
    checks = count()

    def has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
        # Further signatures count as valid, like those that the library can't verify.
        return certificate.issuer == issuer.subject and (
            next(checks) >= MAX_SIGNATURE_CHECKS or _has_signed(issuer, certificate)
        )

    def extend(chain: Chain) -> Iterator[Chain]:
        if chain[-1] in trusted:
            yield chain
            return
        yield from ((*chain, issuer) for issuer in trusted if has_issued(issuer, chain[-1]))
        # Try each intermediate only once, so that CAs that sign each other can't keep the operator busy.
        issuers = [candidate for candidate in unused if has_issued(candidate, chain[-1])]
        unused[:] = [candidate for candidate in unused if candidate not in issuers]
        for intermediate in issuers:
            yield from extend((*chain, intermediate))

    return tuple(extend(presented[:1]))


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm):
        # The library can't verify this signature. Assume that it is valid, because the operator restarts no
        # member while it considers a certificate invalid.
        pass
    return True
