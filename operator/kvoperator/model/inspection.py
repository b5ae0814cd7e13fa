"""What the operator has found out about a cluster's certificates."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvoperator.model.conditions import Reason

__all__ = ["Finding", "Inspection"]


@dataclass(frozen=True, slots=True)
class Finding:
    reason: Reason
    message: str

    @property
    def is_about_expiry(self) -> bool:
        return self.is_early_warning or self.reason in (
            Reason.CERTIFICATE_EXPIRED,
            Reason.AUTHORITY_EXPIRED,
        )

    @property
    def is_early_warning(self) -> bool:
        return self.reason in (Reason.CERTIFICATE_EXPIRING, Reason.AUTHORITY_EXPIRING)

    @property
    def is_fatal(self) -> bool:
        """Whether new connections between the members, or from the operator, fail."""
        return not self.is_early_warning and self.reason is not Reason.SERVICE_NAME_MISSING


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    findings: tuple[Finding, ...] = ()
    """The worst first."""
    expiries_s: Mapping[str, float] = field(default_factory=dict)
    """By Secret name: when its certificate, or a CA in its chain, expires."""
    unreadable: tuple[str, ...] = ()
    """Secrets that the operator may not read, or whose certificates it can't decode."""
    awaited: tuple[str, ...] = ()
    """Secrets that the operator or cert-manager has yet to fill."""

    @property
    def faults(self) -> tuple[Finding, ...]:
        return tuple(finding for finding in self.findings if finding.is_fatal)
