"""The conditions that follow from the inspection of certificates."""

from collections.abc import Iterable

from kvoperator.cluster.plan.decision import Context
from kvoperator.model.advice import Diagnosis
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason, condition
from kvoperator.model.inspection import Finding, Inspection
from kvoperator.model.status import to_timestamp

__all__ = ["certificate_conditions", "replacement_progress"]


def certificate_conditions(inspection: Inspection | None, generation: int) -> tuple[Condition, ...]:
    """CertificatesValid and CertificatesFresh. A cluster without TLS has neither."""
    if inspection is None:
        return ()

    def condition_from(kind: ConditionType, findings: Iterable[Finding], ok_message: str) -> Condition:
        if problems := list(findings):
            message = "; ".join(finding.message for finding in problems)
            return condition(kind, False, problems[0].reason, message, generation=generation)
        unknown = ConditionStatus.UNKNOWN
        if inspection.awaited:
            message = f"waiting for Secret {inspection.awaited[0]}"
            return condition(kind, unknown, Reason.PENDING, message, generation=generation)
        if inspection.unreadable:
            message = f"the operator can't read the certificates in {', '.join(inspection.unreadable)}"
            return condition(kind, unknown, Reason.UNREADABLE, message, generation=generation)
        return condition(kind, True, Reason.VALID, ok_message, generation=generation)

    valid = condition_from(
        ConditionType.CERTIFICATES_VALID,
        (finding for finding in inspection.findings if not finding.is_early_warning),
        "the certificates have the right names, CAs, usages and keys",
    )
    if not inspection.expiries_s:
        return (valid,)
    return valid, condition_from(
        ConditionType.CERTIFICATES_FRESH,
        (finding for finding in inspection.findings if finding.is_about_expiry),
        f"no certificate expires before {to_timestamp(min(inspection.expiries_s.values()))}",
    )


def replacement_progress(
    context: Context, is_progressing: ConditionStatus | bool, features: Iterable[Condition]
) -> dict[ConditionType, tuple[bool, Diagnosis]]:
    """Progressing, if only a replacement of the CAs keeps it True. People wait for it to end the old CAs."""
    replacement = next((one for one in features if one.reason == Reason.REPLACING_AUTHORITY), None)
    if replacement is None or is_progressing is True or context.spec.is_paused:
        return {}
    return {ConditionType.PROGRESSING: (True, Diagnosis(Reason.REPLACING_AUTHORITY, replacement.message))}
