"""Limits for a team's certificates and keys. Beyond them, OpenSSL can compute for minutes."""

import warnings
from collections import Counter
from contextlib import suppress
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_der_private_key
from kvnode.pem import certificates_in, keys_in

from kvoperator.model.memo import memoized

__all__ = ["excess_in_certificates", "is_usable_key"]

_MAX_CERTIFICATES: Final = 500
"""A system's whole bundle has about 150."""
_MAX_CERTIFICATE_BYTES: Final = 64 << 10
_MAX_NAMESAKES: Final = 32
"""Finding a certificate's issuer costs one signature check for each CA of that name."""
_MAX_RSA_BITS: Final = 16384
_MAX_EXPONENT_BITS: Final = 64
_MAX_DSA_BITS: Final = 3072


@memoized
def excess_in_certificates(content: bytes) -> str:
    """What the file may have, if it has more; otherwise empty."""
    certificates = certificates_in(content)
    if len(certificates) > _MAX_CERTIFICATES:
        return f"at most {_MAX_CERTIFICATES} certificates"
    if max(map(len, certificates), default=0) > _MAX_CERTIFICATE_BYTES:
        return f"no certificate above {_MAX_CERTIFICATE_BYTES >> 10} KiB"
    subjects = Counter[x509.Name]()
    for data in certificates:
        # Nobody checks a signature with what can't be read. Some public roots cause deprecation warnings.
        with (
            suppress(ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion),
            warnings.catch_warnings(action="ignore"),
        ):
            certificate = x509.load_der_x509_certificate(data)
            subjects[certificate.subject] += 1
            if _is_slow(certificate.public_key()):
                return (
                    f"no RSA key above {_MAX_RSA_BITS} bits or with an exponent above {_MAX_EXPONENT_BITS} "
                    f"bits, and no DSA key above {_MAX_DSA_BITS} bits"
                )
    if max(subjects.values(), default=0) > _MAX_NAMESAKES:
        return f"at most {_MAX_NAMESAKES} certificates with the same subject"
    return ""


def is_usable_key(content: bytes) -> bool:
    """Whether the file's first key has no password, and is of a type and size that TLS libraries accept."""
    try:
        key = load_der_private_key(keys_in(content)[0], None, unsafe_skip_rsa_key_validation=True)
    except (IndexError, ValueError, TypeError, UnsupportedAlgorithm):
        return False
    if isinstance(key, rsa.RSAPrivateKey):
        numbers = key.private_numbers()
        parts = (numbers.p, numbers.q, numbers.d, numbers.dmp1, numbers.dmq1, numbers.iqmp)
        return not _is_slow(key.public_key()) and max(parts) < numbers.public_numbers.n
    return isinstance(key, ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey)


def _is_slow(key: object) -> bool:
    if isinstance(key, rsa.RSAPublicKey):
        return key.key_size > _MAX_RSA_BITS or key.public_numbers().e.bit_length() > _MAX_EXPONENT_BITS
    return isinstance(key, dsa.DSAPublicKey) and key.key_size > _MAX_DSA_BITS
