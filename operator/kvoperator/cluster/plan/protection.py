"""Decides on TLS and a login for a cluster whose spec leaves out `tls` or `auth`.

Before the first pod exists, the operator writes the decision into the spec, where the CRD guards it against
removal. So all other code can read a missing section as "off". A new cluster gets both. Existing data keeps
the protection that it had, because its clients depend on that.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.cluster.plan.facts.claims import Content, with_content
from kvoperator.cluster.plan.facts.past import former_id
from kvoperator.cluster.plan.remedies import by_patch
from kvoperator.model import names
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.observed import Observed
from kvoperator.model.reading import SpecError
from kvoperator.model.reasons import Reason
from kvoperator.model.restore import Failure
from kvoperator.model.spec import ClusterSpec

__all__ = ["SpecChange", "choose_protection", "why_open", "yielding_defaults"]

_BOTH: Final = frozenset({"auth", "tls"})


@dataclass(frozen=True, slots=True)
class SpecChange:
    patch: dict[str, Any]
    """A merge patch for the KVCluster."""
    message: str


def choose_protection(spec: ClusterSpec, observed: Observed) -> SpecChange | None:
    """What to write into the spec before anything else is planned.

    Raises:
        SpecError: a new standby would let everybody read what its source protects.
    """
    if observed.status.cluster_id is not None:
        return None
    if (defaults := yielding_defaults(spec, observed)) and _has_found_open_backup(observed):
        annotations = {names.ANNOTATION_MAY_STAY_OPEN: None}
        patch = {"metadata": {"annotations": annotations}, "spec": dict.fromkeys(defaults)}
        return SpecChange(patch, "the backup has no login, so its clients need none here either")
    # The StatefulSet or the pods of a deleted KVCluster may still be there, and don't count.
    if observed.workload is not None and observed.workload.is_owned:
        return None
    if not (sections := sorted(_inherited(spec, observed) & spec.left_out)):
        _refuse_open_standby(spec)
        return None
    patch = {"spec": {section: {"managed": True} for section in sections}}
    if "auth" in sections and spec.auth_secret is None and _restores_own_backup(spec, observed):
        mark = ",".join((observed.uid, *sections))
        patch["metadata"] = {"annotations": {names.ANNOTATION_MAY_STAY_OPEN: mark}}
    return SpecChange(patch, f"set {' and '.join(f'spec.{section}.managed' for section in sections)}")


def _inherited(spec: ClusterSpec, observed: Observed) -> AbstractSet[str]:
    """The sections that protect the data with which the cluster begins."""
    kept = [claim for claim in observed.claims if not claim.is_terminating]
    volumes = with_content(Content.DATA, kept, observed)
    if volumes or former_id(observed):
        return {section for claim in volumes for section in claim.protection} - spec.protection
    if spec.follow is not None:
        # A standby gets its users from the source, and the CRD demands `auth` for a source with a login.
        return {"tls"} if spec.follow.endpoints[0].startswith("https:") else set()
    if spec.restore is not None or with_content(Content.UNKNOWN, kept, observed):
        return _BOTH - spec.protection  # `auth.secretName` names a login that the data has
    return _BOTH


def _restores_own_backup(spec: ClusterSpec, observed: Observed) -> bool:
    """Whether the cluster may continue an earlier one of its name. Any other restore makes a copy."""
    if spec.restore is None:
        return spec.backup is not None and spec.backup.has_auto_restore
    archive = spec.restore.archive
    own = f"{observed.namespace}/{observed.name}/"
    return archive is not None and (archive.folder is None or f"{archive.folder}/".startswith(own))


def yielding_defaults(spec: ClusterSpec, observed: Observed) -> AbstractSet[str]:
    """The sections that the operator has written, and takes back if the restored backup has no login."""
    uid, *sections = observed.annotations.get(names.ANNOTATION_MAY_STAY_OPEN, "").split(",")
    is_pending = uid == observed.uid and observed.status.cluster_id is None
    return _BOTH.intersection(sections) if is_pending and _restores_own_backup(spec, observed) else set()


def _has_found_open_backup(observed: Observed) -> bool:
    """It reads the status, because the CRD lets the sections go only while that has this code."""
    return bool(observed.status.sections.get("restore", {}).get("code") == Failure.OPEN_BACKUP)


def _refuse_open_standby(spec: ClusterSpec) -> None:
    follow = spec.follow
    if follow and follow.tls_secret and not follow.auth_secret and not spec.requires_client_certificate:
        requirement = "set to require client certificates, since the source is protected by follow.tls"
        raise SpecError("spec.tls", None, requirement)


def why_open(spec: ClusterSpec, observed: Observed) -> Diagnosis | None:
    """The warning for a cluster that admits everybody, although its owner hasn't asked for that."""
    if "auth" not in spec.left_out or spec.auth_secret or spec.requires_client_certificate:
        return None

    def choice(is_on: bool) -> dict[str, object]:
        return {section: {"managed": is_on} for section in sorted(spec.left_out)}

    secure = choice(True) | ({} if spec.tls else {"tls": {"managed": True}})
    return advise(
        Reason.OPEN,
        "every client can read and change all keys",
        by_patch(observed, "Give each application a KVUser, and then require a login", secure),
        by_patch(observed, "Or keep it open", choice(False)),
    )
