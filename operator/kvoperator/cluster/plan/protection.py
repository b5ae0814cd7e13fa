"""Decides on TLS, a login and encrypted backups for a cluster whose spec leaves them out.

The operator decides once, from the volumes and the surveys, before the first pod exists. It writes the
decision into the spec, where the CRD guards it against removal. So all other code can read a missing section
as "off". A new cluster gets TLS and a login. Existing data keeps the protection that it had, because its
clients depend on that.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.cluster.plan.facts.beginning import finding_of, is_undecided, surveys_for_new_data
from kvoperator.cluster.plan.facts.claims import Content, with_content
from kvoperator.cluster.plan.facts.past import former_id
from kvoperator.cluster.plan.remedies import by_patch
from kvoperator.cluster.plan.wanted_workload import restore_source
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.conditions import ConditionType
from kvoperator.model.observed import Observed
from kvoperator.model.reading import SpecError
from kvoperator.model.reasons import Reason
from kvoperator.model.spec import ClusterSpec, EffectiveSpec

__all__ = ["SpecChange", "choose_protection", "why_open"]

_BOTH: Final = frozenset({"auth", "tls"})


@dataclass(frozen=True, slots=True)
class SpecChange:
    patch: dict[str, Any]
    """A merge patch for the KVCluster."""
    message: str


def choose_protection(spec: EffectiveSpec, observed: Observed) -> SpecChange | None:
    """What to write into the spec before anything else is planned.

    Raises:
        SpecError: a new standby would let everybody read what its source protects.
    """
    if not is_undecided(observed):
        return None
    if sections := sorted(_inherited(spec, observed) & spec.left_out):
        patch = {"spec": {section: {"managed": True} for section in sections}}
        return SpecChange(patch, f"set {' and '.join(f'spec.{section}.managed' for section in sections)}")
    _refuse_open_standby(spec)
    source, _ = restore_source(spec, observed)
    if source and source.key_secret and spec.backup and not spec.backup.target.key_secret:
        target = {"encryption": {"secretName": source.key_secret}}
        message = (
            "set spec.backup.target.encryption to the restored backup's key. Add it to your manifest too"
        )
        return SpecChange({"spec": {"backup": {"target": target}}}, message)
    return None


def _inherited(spec: ClusterSpec, observed: Observed) -> AbstractSet[str]:
    """The sections that protect the data with which the cluster begins; none while that is unknown."""
    kept = [claim for claim in observed.claims if not claim.is_terminating]
    volumes = with_content(Content.DATA, kept, observed)
    if volumes or former_id(observed):
        return _sections({word for claim in volumes for word in claim.protection}, spec)
    if spec.follow is not None:
        # A standby gets its users from the source, and the CRD demands `auth` for a source with a login.
        return {"tls"} if spec.follow.endpoints[0].startswith("https:") else set()
    if with_content(Content.UNKNOWN, kept, observed):
        return _sections(_BOTH, spec)
    return _for_empty_volumes(spec, observed)


def _for_empty_volumes(spec: ClusterSpec, observed: Observed) -> AbstractSet[str]:
    sections = _BOTH if spec.restore is None else _sections(_BOTH, spec)
    for survey in surveys_for_new_data(spec, observed):
        finding = finding_of(survey, observed)
        if finding is None or (survey.is_target and finding.is_in_the_way):
            return set()
        if finding.chosen:
            sections = _sections(_BOTH if finding.protection is None else finding.protection, spec)
    return sections


def _sections(protection: AbstractSet[str], spec: ClusterSpec) -> AbstractSet[str]:
    """Unless the operator has managed it, `auth.secretName` names the login that the data has."""
    return _BOTH & (protection if "managed" in protection else protection - spec.protection)


def _refuse_open_standby(spec: ClusterSpec) -> None:
    follow = spec.follow
    if follow and follow.tls_secret and not follow.auth_secret and not spec.requires_client_certificate:
        requirement = "set to require client certificates, since the source is protected by follow.tls"
        raise SpecError("spec.tls", None, requirement)


def why_open(spec: EffectiveSpec, observed: Observed) -> Diagnosis | None:
    """The warning for a cluster whose members admit everybody, although its owner hasn't asked for that."""
    port = spec.transport.client
    needs_certificate = port.checks_certificate and not (port.is_certificate_optional or port.serves_plain)
    has_login = observed.has_login
    if has_login is None:  # the leader hasn't answered in this pass
        has_login = observed.status.reason(ConditionType.READY) != Reason.OPEN
    if has_login or needs_certificate or ("auth" not in spec.left_out and not spec.auth_secret):
        return None
    # A manifest that turns TLS off keeps that choice: the CRD would refuse its next apply otherwise.
    secure = {section: {"managed": True} for section in sorted(spec.left_out | {"auth"})}
    stay_open: dict[str, object] = {section: {"managed": False} for section in sorted(spec.left_out)}
    if spec.auth_secret:
        stay_open["auth"] = {"managed": False, "secretName": None}
    return advise(
        Reason.OPEN,
        "every client can read and change all keys",
        by_patch(observed, "Give each application a KVUser, and then require a login", secure),
        by_patch(observed, "Or keep it open", stay_open),
    )
