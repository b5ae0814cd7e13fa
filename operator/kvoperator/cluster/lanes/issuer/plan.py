"""Plans the cert-manager Certificates of a cluster with `tls.issuerRef`, and the condition IssuerReady.

The cluster needs three Certificates: for the peer port, the client port and the operator. cert-manager fills
a Secret of the same name for each. An issuer that serves several namespaces needs consent, which the
administrator gives in the operator's chart (see `model.consent`).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from kvoperator.base.namesakes import awaits_collection, is_left_by_namesake
from kvoperator.cluster.lanes.single_pod import Apply
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.transport import present_transports
from kvoperator.manifests.issuer import certificates
from kvoperator.manifests.metadata import Manifest, drift, is_owned_by
from kvoperator.model import names
from kvoperator.model.common_metadata import recorded_in
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.status import from_timestamp

__all__ = [
    "Action",
    "Delete",
    "IssuerObjects",
    "is_ready",
    "plan_issuer",
    "refuse_issuer",
    "with_consent_warning",
]

_ISSUING_TIMEOUT_S: Final = 30.0
"""cert-manager gives a new Certificate a status within seconds."""
_POLL_INTERVAL_S: Final = 2.0
"""No watch reports Certificates, because their kind may not exist."""


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete a Certificate."""

    name: str
    uid: str


Action = Apply | Delete


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerObjects:
    """What exists under the names of the cluster's Certificates."""

    is_installed: bool = True
    """Whether Kubernetes knows cert-manager's kind Certificate."""
    refusal: str = ""
    """The API server's error, if the operator may not read these objects."""
    certificates: Mapping[str, Manifest] = field(default_factory=dict)
    secrets: Mapping[str, Manifest] = field(default_factory=dict)
    """The Secrets that have the name of a missing Certificate."""
    requests: Sequence[Manifest] = ()
    """CertificateRequests, if a Certificate isn't ready. Only they say what is wrong with the issuer."""
    former: Mapping[str, Manifest] = field(default_factory=dict)
    """The cluster's Certificates of issuers that the spec no longer names."""


def plan_issuer(context: Context, existing: IssuerObjects) -> Proposal[Action]:
    """Delete unused Certificates, apply the wanted ones, and then report whether they are issued."""
    wanted = certificates(context.spec, context.observed)
    report = partial(_proposal, context)

    if changes := list(_deletions(context, existing)):
        return report(Reason.PENDING, changes[0].description, *changes)
    if not wanted:
        # The spec names no issuer. Later passes look for leftover Certificates only if the condition stays.
        message = "cert-manager renews the certificates that members still use"
        return report(Reason.ISSUED, message) if existing.former else Proposal()
    if existing.refusal:
        return report(Reason.REFUSED, existing.refusal)
    if not existing.is_installed:
        message = "tls.issuerRef needs cert-manager, but Kubernetes doesn't know its kind Certificate"
        return report(Reason.CERT_MANAGER_MISSING, f"{message}. Install it, or use tls.managed alone")
    for name, certificate in existing.certificates.items():
        if is_left_by_namesake(certificate, "KVCluster", context.observed.name, [context.observed.uid]):
            return report(Reason.PENDING, awaits_collection(f"Certificate {name}", "KVCluster"))
    if conflict := _name_conflict(context, existing):
        return report(Reason.NAME_TAKEN, conflict)
    if changes := list(_corrections(wanted, existing)):
        return report(Reason.PENDING, changes[0].description, *changes)
    for name, certificate in existing.certificates.items():
        if not is_ready(certificate):
            return report(*_why_unready(name, certificate, existing.requests, context.now_s))
    return report(Reason.ISSUED, "cert-manager renews the certificates")


def refuse_issuer(context: Context, existing: IssuerObjects, problem: str) -> Proposal[Action]:
    """Change nothing, because the issuer lacks consent. Report what that means for renewals."""
    if existing.certificates or existing.secrets:
        problem += ". Until then, the certificates aren't renewed, and the cluster stops when they expire"
    condition = context.condition(ConditionType.ISSUER_READY, False, Reason.ISSUER_NOT_ALLOWED, problem)
    return Proposal(conditions=(condition,))


def with_consent_warning(context: Context, proposal: Proposal[Action], problem: str) -> Proposal[Action]:
    """If consent is missing but not enforced, add the condition IssuerAllowed with ``problem``."""
    if not problem:
        return proposal
    condition = context.condition(ConditionType.ISSUER_ALLOWED, False, Reason.NO_CONSENT, problem)
    return replace(proposal, conditions=(*proposal.conditions, condition))


def is_ready(certificate: Manifest) -> bool:
    ready = _condition(certificate, "Ready")
    generation = certificate["metadata"].get("generation")
    return ready.get("status") == "True" and ready.get("observedGeneration", generation) == generation


def _proposal(context: Context, reason: Reason, message: str, *changes: Change[Action]) -> Proposal[Action]:
    """A proposal with the condition IssuerReady. While that is pending, the lane polls."""
    ready = context.condition(ConditionType.ISSUER_READY, reason is Reason.ISSUED, reason, message)
    if reason is Reason.PENDING:
        return Proposal(changes=changes, conditions=(ready,), requeue_after_s=_POLL_INTERVAL_S)
    return Proposal(conditions=(ready,))


def _name_conflict(context: Context, existing: IssuerObjects) -> str:
    """A message if an object without the operator's labels has a needed name; otherwise empty."""
    labels = names.common_labels(context.observed.name, "certificate")
    for kind, objects in (("Certificate", existing.certificates), ("Secret", existing.secrets)):
        for name, obj in objects.items():
            if not labels.items() <= (obj["metadata"].get("labels") or {}).items():
                message = f"{kind} {name} already exists, and the operator did not create it"
                return f"{message}. Rename the cluster or that {kind}"
    return ""


def _change(action: Action, name: str, verb: str) -> Change[Action]:
    # The API server refuses the change if the object is no longer the one that was read.
    description = f"{verb} Certificate {name}"
    return Change(action=action, subject=name, description=description, needs_recheck=False)


def _deletions(context: Context, existing: IssuerObjects) -> Iterator[Change[Action]]:
    """Delete the Certificates of a former issuer, once no pod uses their Secrets any more."""
    transports = present_transports(context.observed)
    ports = [port for transport in transports for port in (transport.client, transport.peer)]
    used = {name for port in ports for name in (port.secret, port.operator_secret)}
    for name, certificate in existing.former.items():
        if name not in used:
            yield _change(Delete(name, certificate["metadata"]["uid"]), name, "deleting")


def _corrections(wanted: Sequence[Manifest], existing: IssuerObjects) -> Iterator[Change[Action]]:
    """Apply the Certificates that are missing, or differ from their manifests."""
    for manifest in wanted:
        name = manifest["metadata"]["name"]
        live = existing.certificates.get(name)
        if live is None or _is_outdated(live, manifest):
            version = live["metadata"]["resourceVersion"] if live else None
            yield _change(Apply(manifest, version), name, "applying")


def _is_outdated(live: Manifest, wanted: Manifest) -> bool:
    has_other_common_metadata = recorded_in(live["metadata"]) != recorded_in(wanted["metadata"])
    return has_other_common_metadata or drift(wanted, live) is not None


def _condition(obj: Manifest, kind: str) -> Mapping[str, Any]:
    conditions = (obj.get("status") or {}).get("conditions") or ()
    return next((condition for condition in conditions if condition.get("type") == kind), {})


def _why_unready(
    name: str, certificate: Manifest, requests: Sequence[Manifest], now_s: float
) -> tuple[Reason, str]:
    """Explain an unready Certificate from its newest CertificateRequest."""
    if not certificate.get("status") and _age_s(certificate, now_s) > _ISSUING_TIMEOUT_S:
        return (
            Reason.CERT_MANAGER_MISSING,
            f"nothing handles Certificate {name}. Check that cert-manager runs",
        )
    own = (candidate for candidate in requests if is_owned_by(candidate, certificate["metadata"]["uid"]))
    request = min(own, key=lambda candidate: _age_s(candidate, now_s), default=None)
    ready = _condition(request or {}, "Ready")
    if request is None or ready.get("status") == "True":
        return Reason.PENDING, f"waiting for cert-manager to issue Certificate {name}"
    issuer = certificate["spec"]["issuerRef"]
    answer = ready.get("message") or "no answer"
    message = f"{issuer['kind']} {issuer['name']} has not issued Certificate {name}: {answer}"
    if answer.startswith(f'Referenced "{issuer["kind"]}" not found'):
        return Reason.ISSUER_MISSING, message
    has_failed = ready.get("reason") in ("Failed", "Denied") or _age_s(request, now_s) > _ISSUING_TIMEOUT_S
    return Reason.ISSUING_FAILED if has_failed else Reason.PENDING, message


def _age_s(obj: Manifest, now_s: float) -> float:
    return now_s - from_timestamp(obj["metadata"].get("creationTimestamp"))
