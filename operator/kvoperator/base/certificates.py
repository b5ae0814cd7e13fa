"""Creates CAs and issues certificates, as PEM. Times are seconds since the epoch."""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvoperator.model.memo import memoized

__all__ = [
    "CLIENT",
    "SERVER",
    "CertificateInfo",
    "KeyPair",
    "certificate_info",
    "is_foreign_authority",
    "is_issued_by",
    "is_trusted_by",
    "issue",
    "make_authority",
]

SERVER: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT: Final = ExtendedKeyUsageOID.CLIENT_AUTH

_BACKDATED_S: Final = 300
"""A certificate is valid from this long before it is issued, because the nodes' clocks may be behind."""
_SECRET_SYNC_S: Final = 180
"""The kubelet may take two minutes to update a mounted Secret."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    certificate: bytes
    key: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateInfo:
    """What a planner needs to know about a certificate from this module."""

    common_name: str
    names: frozenset[str]
    issued_s: float
    expires_s: float

    @property
    def lifetime_s(self) -> float:
        return self.expires_s - self.issued_s

    @property
    def renewal_s(self) -> float:
        """When renewal is due, normally after two thirds of the lifetime.

        A certificate that is valid for only minutes is renewed earlier, so that the kubelet has time to
        update the mounted Secret.
        """
        return self.expires_s - max(self.lifetime_s / 3, min(_SECRET_SYNC_S, self.lifetime_s * 2 / 3))


def make_authority(common_name: str, *, now_s: float, lifetime_s: float) -> KeyPair:
    """Create a CA. Its subject is unique, so that a bundle never has two CAs with the same name."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([_organizational_unit(key.public_key()), *_subject(common_name[:64])])
    builder = _builder(subject, key, now_s, now_s + lifetime_s, is_authority=True).issuer_name(subject)
    return _pair(builder.sign(key, hashes.SHA256()), key)


@memoized
def is_foreign_authority(certificate: bytes) -> bool:
    """Whether the certificate is intact, and `make_authority` has not made it."""
    try:
        parsed = x509.load_pem_x509_certificate(certificate)
        key = parsed.public_key()
    except UnsupportedAlgorithm:
        return True
    except (ValueError, x509.InvalidVersion):
        return False
    return not isinstance(key, ec.EllipticCurvePublicKey) or _organizational_unit(key) not in list(
        parsed.subject
    )


def _organizational_unit(key: ec.EllipticCurvePublicKey) -> "x509.NameAttribute[str]":
    """An OU derived from the key. It makes a CA's subject unique, and shows that the operator made it."""
    digest = x509.SubjectKeyIdentifier.from_public_key(key).digest
    return x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, digest.hex()[:16])


def issue(
    authority: KeyPair,
    common_name: str,
    *,
    names: Sequence[str] = (),
    usages: Sequence[x509.ObjectIdentifier] = (CLIENT,),
    now_s: float,
    lifetime_s: float,
) -> KeyPair:
    """Issue a certificate for DNS names and IP addresses. It expires no later than its authority.

    Raises:
        ValueError: the authority or a name is invalid.
    """
    issuer, signer = _load(authority)
    key = ec.generate_private_key(ec.SECP256R1())
    expires_s = min(now_s + lifetime_s, issuer.not_valid_after_utc.timestamp())
    builder = (
        _builder(_subject(common_name), key, now_s, expires_s, is_authority=False)
        .issuer_name(issuer.subject)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    if names:
        builder = builder.add_extension(
            x509.SubjectAlternativeName(map(_general_name, names)), critical=False
        )
    return _pair(builder.sign(signer, hashes.SHA256()), key)


@memoized
def certificate_info(pair: KeyPair) -> CertificateInfo | None:
    """None if the certificate or the key is damaged, or if they don't belong together."""
    try:
        certificate, _ = _load(pair)
    except ValueError:
        return None
    common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    san_extensions = (
        extension.value
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
    )
    return CertificateInfo(
        common_name=str(common_names[-1].value) if common_names else "",
        names=frozenset(str(name.value) for names in san_extensions for name in names),
        issued_s=certificate.not_valid_before_utc.timestamp() + _BACKDATED_S,
        expires_s=certificate.not_valid_after_utc.timestamp(),
    )


@memoized
def is_issued_by(certificate: bytes, authority: bytes) -> bool:
    try:
        issuer = x509.load_pem_x509_certificate(authority)
        x509.load_pem_x509_certificate(certificate).verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def is_trusted_by(certificate: bytes, bundle: bytes) -> bool:
    """Whether one of the bundle's authorities has issued the certificate."""
    end = b"-----END CERTIFICATE-----"
    return any(is_issued_by(certificate, pem + end) for pem in bundle.split(end)[:-1])


def _load(pair: KeyPair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    try:
        certificate = x509.load_pem_x509_certificate(pair.certificate)
        key = serialization.load_pem_private_key(pair.key, None, unsafe_skip_rsa_key_validation=True)
    except (TypeError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError(str(error)) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ValueError("the key is not the certificate's elliptic-curve key")
    return certificate, key


def _subject(common_name: str) -> x509.Name:
    """The subject of a certificate. Without a common name, a certificate can't log in as a user."""
    if not common_name:
        return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kvcluster")])
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _general_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, now_s: float, expires_s: float, *, is_authority: bool
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(int(now_s) - _BACKDATED_S, UTC))
        .not_valid_after(datetime.fromtimestamp(int(expires_s), UTC))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair(certificate.public_bytes(pem), private)
