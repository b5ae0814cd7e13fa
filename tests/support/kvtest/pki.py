"""Makes certificates with any subject, extension and key, including some that no careful CA would issue."""

import datetime
import ipaddress
import ssl
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_DAY = datetime.timedelta(days=1)
_USAGES = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"),
    *("key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


@dataclass(frozen=True)
class Issued:
    """A certificate with its key."""

    der: bytes
    key: Any
    subject: x509.Name
    serial: int

    @property
    def pem(self) -> bytes:
        return ssl.DER_cert_to_PEM_cert(self.der).encode()

    def key_pem(self, *, is_traditional: bool = False, password: bytes = b"") -> bytes:
        formats = serialization.PrivateFormat
        return self.key.private_bytes(
            serialization.Encoding.PEM,
            formats.TraditionalOpenSSL if is_traditional else formats.PKCS8,
            serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption(),
        )


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def issue(
    subject: str | x509.Name,
    issuer: Issued | None = None,
    *extensions: x509.ExtensionType,
    critical: Iterable[x509.ExtensionType] = (),
    key: Any = None,
    days: tuple[int, int] = (-1, 2),
    serial: int = 0,
    rsa_padding: Any = None,
) -> Issued:
    """Return a certificate with exactly these extensions.  Without ``issuer`` it is self-signed."""
    key = key or new_key()
    name = common_names(subject) if isinstance(subject, str) else subject
    now = datetime.datetime.now(datetime.UTC)
    serial = serial or x509.random_serial_number()
    builder = x509.CertificateBuilder(
        issuer.subject if issuer else name, name, key.public_key(), serial, *(now + d * _DAY for d in days)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    for extension in critical:
        builder = builder.add_extension(extension, critical=True)
    signer = issuer.key if issuer else key
    is_edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    made = builder.sign(signer, None if is_edwards else hashes.SHA256(), rsa_padding=rsa_padding)
    return Issued(made.public_bytes(serialization.Encoding.DER), key, name, serial)


def authority(
    name: str = "root", issuer: Issued | None = None, *more: Any, depth: int | None = None, **options: Any
) -> Issued:
    """Return a CA; ``depth`` limits the CAs below it."""
    return issue(name, issuer, x509.BasicConstraints(True, depth), *more, **options)


def common_names(*names: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name) for name in names if name])


def hosts(*names: str | x509.GeneralName) -> x509.SubjectAlternativeName:
    def general(name: str) -> x509.GeneralName:
        try:
            return x509.IPAddress(ipaddress.ip_address(name))
        except ValueError:
            return x509.DNSName(name)

    return x509.SubjectAlternativeName([general(name) if isinstance(name, str) else name for name in names])


def key_usage(*usages: str) -> x509.KeyUsage:
    return x509.KeyUsage(**{usage: usage in usages for usage in _USAGES})


def raw_extension(oid: str, value: bytes) -> x509.UnrecognizedExtension:
    return x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), value)


def revocation_list(
    issuer: Issued, revoked: Sequence[Issued], *, is_pem: bool = False, days: int = 1
) -> bytes:
    now = datetime.datetime.now(datetime.UTC)
    entries = [x509.RevokedCertificateBuilder(each.serial, now - _DAY).build() for each in revoked]
    builder = x509.CertificateRevocationListBuilder(
        issuer.subject, now - 9 * _DAY, now + days * _DAY, [], entries
    )
    encoding = serialization.Encoding.PEM if is_pem else serialization.Encoding.DER
    return builder.sign(issuer.key, hashes.SHA256()).public_bytes(encoding)


def edited(
    issued: Issued, signer: Issued, edit: Callable[[bytes], bytes], *, is_sha1: bool = False
) -> Issued:
    """Change the signed fields of a certificate, and sign it again.  ``signer`` must have an RSA key."""
    sha256 = bytes.fromhex("300d06092a864886f70d01010b0500")
    algorithm = sha256.replace(b"\x01\x0b", b"\x01\x05") if is_sha1 else sha256
    signed = x509.load_der_x509_certificate(issued.der).tbs_certificate_bytes
    fields = _element(0x30, edit(signed[2 + (signed[1] & 0x7F) :]).replace(sha256, algorithm))
    signature = signer.key.sign(fields, padding.PKCS1v15(), hashes.SHA1() if is_sha1 else hashes.SHA256())
    return replace(issued, der=_element(0x30, fields + algorithm + _element(0x03, b"\0" + signature)))


def _element(tag: int, content: bytes) -> bytes:
    """Encode 128 bytes or more in DER."""
    length = len(content).to_bytes(1 if len(content) < 256 else 2)
    return bytes([tag, 0x80 + len(length)]) + length + content
