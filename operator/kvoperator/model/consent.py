"""Consent: which Secrets, issuers and snapshot targets a custom resource may make the operator use.

Kubernetes checks only the operator's permissions, not those of the resource's author. So the owner of
whatever is used must agree, with an annotation or in the chart's values.
"""

import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from kvoperator.model.bucket_access import borrows_backup_identity
from kvoperator.model.identity import Identity, read_pod_metadata
from kvoperator.model.names import ALLOW_SNAPSHOTS, ALLOW_USERS
from kvoperator.model.places import S3Object, VolumeFile, read_folder
from kvoperator.model.reading import Reader
from kvoperator.model.spec import parse_cluster_spec
from kvoperator.model.tls import IssuerRef

__all__ = ["ConsentPolicy", "MissingConsent", "consent_for_snapshot", "consent_for_user"]


_Json = Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsentPolicy:
    """The chart's values under `consent`."""

    is_enforced: bool = True
    issuers: frozenset[str] = frozenset()
    """Each is NAMESPACE/KIND/NAME, and the namespace may be `*`."""

    def explain(self, problem: str) -> str:
        if self.is_enforced:
            return problem
        return f"this works only until the operator's chart has consent.mode=Enforce: {problem}"

    def issuer_problem(self, namespace: str, issuer: IssuerRef) -> str:
        """Why the namespace may not use the issuer, or "".

        Only cert-manager's kind Issuer needs no consent, because it is known to be namespaced.
        """
        kind = issuer.kind if issuer.group == "cert-manager.io" else f"{issuer.kind}.{issuer.group}"
        entry = f"{kind}/{issuer.name}"
        if kind == "Issuer" or self.issuers & {f"{namespace}/{entry}", f"*/{entry}"}:
            return ""
        return self.explain(
            f"{entry} would give this namespace a certificate for root of every cluster that trusts it. Use "
            f"an Issuer, or add {namespace}/{entry} to consent.issuers in the operator's chart"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingConsent:
    entries: tuple[str, ...]
    value: str
    """The annotation's value with these entries added."""
    message: str


def consent_for_user(secret: _Json, user: str) -> MissingConsent | None:
    return _missing_consent(secret, "Secret", ALLOW_USERS, [user], "use by KVUser")


def consent_for_snapshot(cluster: _Json, spec: _Json) -> MissingConsent | None:
    """The consent that this KVSnapshot spec lacks. The cluster's own backup settings need no consent.

    Raises:
        SpecError: a target or the cluster's spec is invalid.
    """
    snapshot, cluster_spec = Reader(spec, "spec"), Reader(cluster["spec"], "spec")
    target = read_folder(snapshot.section("target"))
    needed = _target_entries(target) | _pod_entries(snapshot)
    if _proxy_entries(target) and _borrows_identity(cluster, snapshot, target):
        needed |= _proxy_entries(target)  # a proxy sees how the pod fetches its credentials
    for section, field in (
        (cluster_spec.section("backup"), "target"),
        (cluster_spec.section("upgrade"), "snapshotTarget"),
    ):
        if not section.has(field):
            continue
        own_target = read_folder(section.section(field))
        if own_target == target:
            needed -= _target_entries(target) | _pod_entries(section)
        needed -= _proxy_entries(own_target) - _target_entries(target)
    return _missing_consent(cluster, "KVCluster", ALLOW_SNAPSHOTS, needed, "snapshots with")


def _proxy_entries(target: S3Object | VolumeFile) -> set[str]:
    name = target.bucket.proxy_secret if isinstance(target, S3Object) else None
    return {_escaped(f"secret/{name}")} if name else set()


def _borrows_identity(cluster: _Json, snapshot: Reader, target: S3Object | VolumeFile) -> bool:
    pod = snapshot.section("podTemplate")
    own = Identity(
        pod.section("spec").text("serviceAccountName"), *read_pod_metadata(pod.section("metadata"))
    )
    return borrows_backup_identity(
        parse_cluster_spec(cluster["spec"], cluster["metadata"]["name"]), target, own
    )


def _missing_consent(
    obj: _Json, kind: str, annotation: str, needed: Iterable[str], use: str
) -> MissingConsent | None:
    metadata = obj["metadata"]
    allowed = (metadata.get("annotations") or {}).get(annotation, "").replace(",", " ").split()
    entries = tuple(sorted(set(needed).difference(allowed)))
    if not entries or "*" in allowed:
        return None
    name = metadata["name"]
    value = ",".join([*allowed, *entries])
    message = (
        f"{kind} {name} doesn't allow {use} {', '.join(entries)}. To allow it: kubectl annotate "
        f"{kind.lower()} {name} -n {metadata['namespace']} --overwrite {shlex.quote(f'{annotation}={value}')}"
    )
    return MissingConsent(entries=entries, value=value, message=message)


def _target_entries(target: S3Object | VolumeFile) -> set[str]:
    secrets = [target.key_secret]
    if isinstance(target, VolumeFile):
        place = _escaped(f"pvc://{target.claim_name}/{target.path}".rstrip("/"))
    else:
        bucket = target.bucket
        secrets += [bucket.credentials_secret, bucket.ca_secret]
        if (bucket.endpoint or "").lower().startswith("http:"):  # Without TLS, a proxy can read the snapshot.
            secrets.append(bucket.proxy_secret)
        path = "/".join(filter(None, (bucket.account, bucket.name, target.key.strip("/"))))
        # The region becomes part of the store's host name, so a region with dots or slashes could redirect
        # the snapshot to another server. Include such a region in the entry, so that it needs consent too.
        region = None if re.fullmatch("[a-z0-9-]*", bucket.region or "") else bucket.region
        place = "@".join(map(_escaped, filter(None, (f"{bucket.scheme}://{path}", bucket.endpoint))))
        place += f"?region={_escaped(region)}" if region else ""
    return {place, *(_escaped(f"secret/{name}") for name in secrets if name)}


def _pod_entries(owner: Reader) -> set[str]:
    """The consent entries for a pod template: its service account, labels and annotations.

    Labels and annotations count because they can give a pod a cloud IAM role or inject a container.
    """
    pod = owner.section("podTemplate")
    entries = {
        f"{kind}/{key}={value}"
        for kind in ("label", "annotation")
        for key, value in pod.section("metadata").text_map(f"{kind}s").items()
    }
    if account := pod.section("spec").text("serviceAccountName"):
        entries.add(f"serviceaccount/{account}")
    return set(map(_escaped, entries))


def _escaped(text: str) -> str:
    """Percent-encode an entry, so that a comma in it can't inject entries into the suggested command."""
    return quote(text, safe="/:=")
