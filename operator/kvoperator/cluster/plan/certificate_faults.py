"""What follows from the inspection of certificates: two conditions, and no restarts while they can't work."""

from collections.abc import Iterable

from kvoperator.cluster.plan.decision import Context, Decision, wait
from kvoperator.model.conditions import Condition, ConditionStatus, Reason, condition
from kvoperator.model.inspection import CertificateCondition, Finding, Inspection
from kvoperator.model.status import to_timestamp

__all__ = ["certificate_conditions", "hold_restarts"]


def hold_restarts(context: Context) -> Decision | None:
    """Open connections outlast their certificates, but a restarted member could not open new ones."""
    found = context.observed.certificates
    if found is None or not any(map(context.is_outdated, context.observed.pods)):
        return None
    if found.faults:
        return wait(f"no member is restarted, because {found.faults[0].message}", reason=Reason.CERTIFICATES)
    if found.awaited:
        return wait(f"no member is restarted before Secret {found.awaited[0]} is filled")
    return None


def certificate_conditions(found: Inspection | None, generation: int) -> tuple[Condition, ...]:
    """A cluster without TLS has none."""
    if found is None:
        return ()

    def judge(kind: CertificateCondition, findings: Iterable[Finding], all_well: str) -> Condition:
        if bad := list(findings):
            message = "; ".join(one.message for one in bad)
            return condition(kind, False, bad[0].reason, message, generation=generation)
        unknown = ConditionStatus.UNKNOWN
        if found.awaited:
            message = f"waiting for Secret {found.awaited[0]}"
            return condition(kind, unknown, Reason.PENDING, message, generation=generation)
        if found.unreadable:
            message = f"the operator can't read the certificates in {', '.join(found.unreadable)}"
            return condition(kind, unknown, Reason.UNREADABLE, message, generation=generation)
        return condition(kind, True, Reason.VALID, all_well, generation=generation)

    valid = judge(
        CertificateCondition.VALID,
        (one for one in found.findings if not one.is_early_warning),
        "the certificates have the right names, authorities, usages and keys",
    )
    if not found.expiries_s:
        return (valid,)
    return valid, judge(
        CertificateCondition.FRESH,
        (one for one in found.findings if one.is_about_expiry),
        f"no certificate expires before {to_timestamp(min(found.expiries_s.values()))}",
    )
