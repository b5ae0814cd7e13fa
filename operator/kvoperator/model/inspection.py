"""What the operator has found out about a cluster's certificates."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

__all__ = ["CertificateCondition", "CertificateReason", "Finding", "Inspection"]


class CertificateCondition(StrEnum):
    VALID = "CertificatesValid"
    FRESH = "CertificatesFresh"


class CertificateReason(StrEnum):
    """If there are several findings, the status has the reason that comes first here."""

    SECRET_MISSING = "SecretMissing"
    INVALID = "CertificateInvalid"
    KEY_MISMATCH = "KeyMismatch"
    AUTHORITY_EXPIRED = "AuthorityExpired"
    EXPIRED = "CertificateExpired"
    NOT_YET_VALID = "CertificateNotYetValid"
    WRONG_AUTHORITY = "WrongAuthority"
    WRONG_NAME = "WrongCertificateName"
    WRONG_USAGE = "WrongCertificateUsage"
    SERVICE_NAME_MISSING = "ServiceNameMissing"
    AUTHORITY_EXPIRING = "AuthorityExpiring"
    EXPIRING = "CertificateExpiring"


@dataclass(frozen=True, slots=True)
class Finding:
    reason: CertificateReason
    message: str

    @property
    def is_about_expiry(self) -> bool:
        return self.is_early_warning or self.reason in (
            CertificateReason.EXPIRED,
            CertificateReason.AUTHORITY_EXPIRED,
        )

    @property
    def is_early_warning(self) -> bool:
        return self.reason in (CertificateReason.EXPIRING, CertificateReason.AUTHORITY_EXPIRING)

    @property
    def is_fatal(self) -> bool:
        """Whether new connections between the members, or from the operator, fail."""
        return not self.is_early_warning and self.reason is not CertificateReason.SERVICE_NAME_MISSING


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    findings: tuple[Finding, ...] = ()
    """The worst first."""
    expiries_s: Mapping[str, float] = field(default_factory=dict)
    """By Secret: when its certificate, or an authority above it, expires."""
    unreadable: tuple[str, ...] = ()
    """Secrets that the operator may not read, or whose certificates it can't decode."""
    awaited: tuple[str, ...] = ()
    """Secrets that the operator or cert-manager has yet to fill."""

    @property
    def faults(self) -> tuple[Finding, ...]:
        return tuple(one for one in self.findings if one.is_fatal)
