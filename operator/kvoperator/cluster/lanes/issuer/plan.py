"""Which Certificates of cert-manager a cluster needs, and why they aren't issued."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kvoperator.cluster.lanes.single_pod import Apply
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.transport import present_transports
from kvoperator.manifests.issuer import certificates
from kvoperator.manifests.metadata import Manifest, drift, is_owned_by
from kvoperator.model import names
from kvoperator.model.common_metadata import recorded_in
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.names import HAD_CONSENT
from kvoperator.model.status import from_timestamp

__all__ = ["Apply", "Delete", "Found", "is_ready", "plan_issuer", "refuse_issuer", "with_warning"]

_PATIENCE_S: Final = 30.0
"""cert-manager gives a new Certificate a status within seconds."""
_LOOK_AGAIN_S: Final = 2.0
"""No watch reports Certificates, because their kind may not exist."""


@dataclass(frozen=True, slots=True)
class Delete:
    name: str
    uid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The objects that have the names which the cluster needs."""

    is_installed: bool = True
    refusal: str = ""
    """Why the operator may not read them."""
    certificates: Mapping[str, Manifest] = field(default_factory=dict)
    secrets: Mapping[str, Manifest] = field(default_factory=dict)
    """Only those without a Certificate."""
    requests: Sequence[Manifest] = ()
    """CertificateRequests, if a Certificate isn't ready. Only they say what is wrong with the issuer."""
    former: Mapping[str, Manifest] = field(default_factory=dict)
    """The cluster's Certificates of issuers that the spec no longer names."""


def plan_issuer(context: Context, found: Found, *, has_consent: bool) -> Proposal[Apply | Delete]:
    wanted = certificates(context.spec, context.observed)
    labels = names.common_labels(context.observed.name, "certificate")
    if has_consent:
        for manifest in wanted:
            manifest["metadata"].setdefault("annotations", {})[HAD_CONSENT] = "true"

    def report(reason: Reason, message: str, *changes: Change[Apply | Delete]) -> Proposal[Apply | Delete]:
        shown = (context.condition(ConditionType.ISSUER_READY, reason is Reason.ISSUED, reason, message),)
        if reason is Reason.PENDING:
            return Proposal(changes=changes, conditions=shown, requeue_after_s=_LOOK_AGAIN_S)
        return Proposal(conditions=shown)

    if changes := list(_deletions(context, found)):
        return report(Reason.PENDING, changes[0].description, *changes)
    if not wanted:
        # The condition reminds the next pass to look for Certificates.
        message = "cert-manager renews the certificates that members still use"
        return report(Reason.ISSUED, message) if found.former else Proposal()
    if found.refusal:
        return report(Reason.REFUSED, found.refusal)
    if not found.is_installed:
        message = "tls.issuerRef needs cert-manager, but Kubernetes doesn't know its kind Certificate"
        return report(Reason.CERT_MANAGER_MISSING, f"{message}. Install it, or use tls.managed alone")
    for kind, objects in (("Certificate", found.certificates), ("Secret", found.secrets)):
        for name, one in objects.items():
            if not labels.items() <= (one["metadata"].get("labels") or {}).items():
                message = f"the operator needs the name of {kind} {name}, which it did not make"
                return report(Reason.NAME_TAKEN, f"{message}. Rename the cluster or that {kind}")
    if changes := list(_corrections(wanted, found)):
        return report(Reason.PENDING, changes[0].description, *changes)
    for name, one in found.certificates.items():
        if not is_ready(one):
            return report(*_why_unready(name, one, found.requests, context.now_s))
    return report(Reason.ISSUED, "cert-manager renews the certificates")


def refuse_issuer(context: Context, found: Found, problem: str) -> Proposal[Apply | Delete]:
    if found.certificates:
        problem += ". The cluster's Certificates are renewed until you delete them"
    elif found.secrets:
        problem += ". Until then, the certificates aren't renewed, and the cluster stops when they expire"
    shown = context.condition(ConditionType.ISSUER_READY, False, Reason.ISSUER_NOT_ALLOWED, problem)
    return Proposal(conditions=(shown,))


def with_warning(
    context: Context, proposal: Proposal[Apply | Delete], problem: str
) -> Proposal[Apply | Delete]:
    if not problem:
        return proposal
    shown = context.condition(ConditionType.ISSUER_ALLOWED, False, Reason.NO_CONSENT, problem)
    return replace(proposal, conditions=(*proposal.conditions, shown))


def is_ready(certificate: Manifest) -> bool:
    ready, generation = _condition(certificate, "Ready"), certificate["metadata"].get("generation")
    return ready.get("status") == "True" and ready.get("observedGeneration", generation) == generation


def _change(action: Apply | Delete, name: str, verb: str) -> Change[Apply | Delete]:
    # The API server refuses the change if the object is no longer the one that was read.
    description = f"{verb} Certificate {name}"
    return Change(action=action, subject=name, description=description, needs_second_look=False)


def _deletions(context: Context, found: Found) -> Iterator[Change[Apply | Delete]]:
    """A former Certificate stays as long as a pod uses its Secret, because a move can take any time."""
    sides = [side for one in present_transports(context.observed) for side in (one.client, one.peer)]
    used = {name for side in sides for name in (side.secret, side.operator_secret)}
    for name, one in found.former.items():
        if name not in used:
            yield _change(Delete(name, one["metadata"]["uid"]), name, "deleting")


def _corrections(wanted: Sequence[Manifest], found: Found) -> Iterator[Change[Apply | Delete]]:
    for manifest in wanted:
        name = manifest["metadata"]["name"]
        live = found.certificates.get(name)
        is_relabelled = live is not None and recorded_in(live["metadata"]) != recorded_in(
            manifest["metadata"]
        )
        if live is None or is_relabelled or drift(manifest, live) is not None:
            yield _change(
                Apply(manifest, live["metadata"]["resourceVersion"] if live else None), name, "applying"
            )


def _condition(obj: Manifest, kind: str) -> Mapping[str, Any]:
    conditions = (obj.get("status") or {}).get("conditions") or ()
    return next((one for one in conditions if one.get("type") == kind), {})


def _why_unready(
    name: str, certificate: Manifest, requests: Sequence[Manifest], now_s: float
) -> tuple[Reason, str]:
    if not certificate.get("status") and _age_s(certificate, now_s) > _PATIENCE_S:
        return (
            Reason.CERT_MANAGER_MISSING,
            f"nothing handles Certificate {name}. Check that cert-manager runs",
        )
    own = (one for one in requests if is_owned_by(one, certificate["metadata"]["uid"]))
    request = min(own, key=lambda one: _age_s(one, now_s), default=None)
    ready = _condition(request or {}, "Ready")
    if request is None or ready.get("status") == "True":
        return Reason.PENDING, f"waiting for cert-manager to issue Certificate {name}"
    issuer, said = certificate["spec"]["issuerRef"], ready.get("message") or "no answer"
    message = f"{issuer['kind']} {issuer['name']} has not issued Certificate {name}: {said}"
    if said.startswith(f'Referenced "{issuer["kind"]}" not found'):
        return Reason.ISSUER_MISSING, message
    has_failed = ready.get("reason") in ("Failed", "Denied") or _age_s(request, now_s) > _PATIENCE_S
    return Reason.ISSUING_FAILED if has_failed else Reason.PENDING, message


def _age_s(obj: Manifest, now_s: float) -> float:
    return now_s - from_timestamp(obj["metadata"].get("creationTimestamp"))
