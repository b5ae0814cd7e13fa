"""Checks the content of Secrets against what their certificates are used for."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID
from kvnode.net.tls.names import describe, is_for, names_of, serves

from kvoperator.cluster.inspection.chains import Chain, chain_to, decode, end_s, has_key_of, start_s
from kvoperator.model.conditions import Reason
from kvoperator.model.inspection import Finding, Inspection
from kvoperator.model.memo import memoized
from kvoperator.model.status import to_timestamp

__all__ = ["CertificateUse", "Files", "check"]

Files = Mapping[str, bytes]

_USAGES: Final = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
}
_WARNING_S: Final = 30 * 86400.0
_WARNING_SHARE: Final = 1 / 6
"""Warn `_WARNING_S` before a certificate expires, or when this share of its lifetime is left if that is
later. Issuers usually renew when a third is left."""
_SKEW_S: Final = 60.0
"""The issuer's clock may be ahead by this much."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateUse:
    """One side of a connection presents the certificate of ``secret``, and the other side checks it."""

    secret: str
    trusted_by: str
    """The Secret with the other side's ``ca.crt``."""
    usages: tuple[str, ...]
    hosts: tuple[str, ...] = ()
    """The certificate must be valid for all of these."""
    peer_name: str | None = None
    """An alternative name that the certificate must have."""
    service_names: tuple[str, ...] = ()
    """Applications need one of these names; the members and the operator don't."""


def check(uses: Sequence[CertificateUse], secrets: Mapping[str, Files], now_s: float) -> Inspection:
    """Check each use of a certificate. Checks that need a Secret that isn't in ``secrets`` are skipped."""
    findings: list[Finding] = []
    expiries_s: dict[str, float] = {}
    unreadable: list[str] = []
    for use in uses:
        if use.secret not in secrets:
            continue
        files = secrets[use.secret]
        name = use.secret
        presented = decode(files.get("tls.crt", b""))
        if not presented:
            if presented is None:
                unreadable.append(name)
            else:
                findings.append(_invalid(name, "certificate", "tls.crt"))
            continue
        findings += _check_key(name, files, presented[0])
        findings += _check_purpose(use, presented[0])
        chain: Chain = ()
        if use.trusted_by in secrets:
            trusted = decode(secrets[use.trusted_by].get("ca.crt", b""))
            if trusted is None:
                unreadable.append(use.trusted_by)
            elif not trusted:
                findings.append(_invalid(use.trusted_by, "certificate", "ca.crt"))
            elif not (chain := chain_to(trusted, presented, now_s)):
                findings.append(_wrong_authority(use, presented))
        chain = chain or presented[:1]
        findings += _check_times(name, chain, now_s)
        expiries_s[name] = min(*map(end_s, chain), expiries_s.get(name, end_s(chain[0])))
    order = list(Reason)
    return Inspection(
        findings=tuple(sorted(dict.fromkeys(findings), key=lambda finding: order.index(finding.reason))),
        expiries_s=expiries_s,
        unreadable=tuple(dict.fromkeys(unreadable)),
    )


def _invalid(secret: str, what: str, key: str) -> Finding:
    return Finding(Reason.CERTIFICATE_INVALID, f"Secret {secret} has no {what} in {key}")


def _wrong_authority(use: CertificateUse, presented: Chain) -> Finding:
    message = (
        f"the certificate in Secret {use.secret} is from {presented[0].issuer.rfc4514_string()}, "
        f"but no CA in ca.crt of Secret {use.trusted_by} has signed it"
    )
    return Finding(Reason.WRONG_AUTHORITY, message)


def _check_key(secret: str, files: Files, certificate: x509.Certificate) -> Iterator[Finding]:
    key_matches = has_key_of(files.get("tls.key", b""), certificate)
    if key_matches is None:
        yield _invalid(secret, "private key without a password", "tls.key")
    elif not key_matches:
        message = f"tls.key in Secret {secret} doesn't belong to the first certificate in tls.crt"
        yield Finding(Reason.KEY_MISMATCH, message)


@memoized
def _check_purpose(use: CertificateUse, certificate: x509.Certificate) -> tuple[Finding, ...]:
    return (*_check_names(use, certificate), *_check_usages(use, certificate))


def _check_names(use: CertificateUse, certificate: x509.Certificate) -> Iterator[Finding]:
    described = describe(certificate.public_bytes(Encoding.PEM))
    valid_names = ", ".join(names_of(described)[:5]) or "no DNS name"
    text = f"the certificate in Secret {use.secret} is valid for {valid_names}, but not for "
    missing = [host for host in use.hosts if not serves(described, host)]
    if use.peer_name and not is_for(described, use.peer_name):
        missing.append(use.peer_name)
    if missing:
        yield Finding(Reason.WRONG_CERTIFICATE_NAME, text + missing[0])
    elif use.service_names and not any(serves(described, host) for host in use.service_names):
        yield Finding(Reason.SERVICE_NAME_MISSING, text + use.service_names[0])


def _check_usages(use: CertificateUse, certificate: x509.Certificate) -> Iterator[Finding]:
    try:
        allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return
    for usage in use.usages:
        if _USAGES[usage] not in allowed and ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE not in allowed:
            message = f"the certificate in Secret {use.secret} lacks the extended key usage {usage}"
            yield Finding(Reason.WRONG_CERTIFICATE_USAGE, message)


def _check_times(secret: str, chain: Chain, now_s: float) -> Iterator[Finding]:
    for certificate in chain:
        what = f"the certificate in Secret {secret}"
        expired, expiring = Reason.CERTIFICATE_EXPIRED, Reason.CERTIFICATE_EXPIRING
        if certificate is not chain[0]:
            what = f"the CA {certificate.subject.rfc4514_string()} of {what}"
            expired, expiring = Reason.AUTHORITY_EXPIRED, Reason.AUTHORITY_EXPIRING
        not_before_s = start_s(certificate)
        not_after_s = end_s(certificate)
        if now_s > not_after_s:
            yield Finding(expired, f"{what} expired at {to_timestamp(not_after_s)}")
        elif now_s < not_before_s - _SKEW_S:
            yield Finding(
                Reason.CERTIFICATE_NOT_YET_VALID, f"{what} is not valid before {to_timestamp(not_before_s)}"
            )
        elif not_after_s - now_s < min(_WARNING_S, (not_after_s - not_before_s) * _WARNING_SHARE):
            yield Finding(expiring, f"{what} expires at {to_timestamp(not_after_s)}")
