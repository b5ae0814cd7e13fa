"""Reads and fills the Secrets of managed TLS. Only this module handles their keys."""

import base64
from collections.abc import Mapping

from cryptography import x509
from kvnode.pem import plain_certificates

from kvoperator.base import certificates
from kvoperator.base.certificates import KeyPair
from kvoperator.base.namesakes import is_left_by_namesake
from kvoperator.clients.kube import Manifest
from kvoperator.cluster.lanes.certificates.plan import SecretState, Step, Write
from kvoperator.cluster.plan.decision import Context
from kvoperator.manifests.metadata import is_owned_by, owner_reference
from kvoperator.model import names
from kvoperator.model.memo import memoized
from kvoperator.model.status import from_timestamp, to_timestamp
from kvoperator.model.tls import client_ca_secret

__all__ = ["changed_content", "owners_of", "state_of"]


def _data(secret: Manifest | None, key: str) -> bytes:
    return base64.b64decode(((secret or {}).get("data") or {}).get(key) or "")


def _pair(secret: Manifest | None, stem: str = "tls") -> KeyPair:
    return KeyPair(_data(secret, f"{stem}.crt"), _data(secret, f"{stem}.key"))


@memoized
def _expiries_s(bundle: bytes) -> Mapping[bytes, float]:
    """The readable certificates of a bundle, and when they expire."""
    expiries_s = {}
    for pem in plain_certificates(bundle):
        try:
            expiries_s[pem] = x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
        except (ValueError, x509.InvalidVersion):
            continue
    return expiries_s


def _bundle(authority: Manifest | None) -> bytes:
    """The authorities to trust. The issuing one is among them, even if somebody has edited ca.crt."""
    bundle, issuing_authority = _data(authority, "ca.crt"), _data(authority, "tls.crt")
    return bundle if issuing_authority in bundle else issuing_authority + b"".join(_expiries_s(bundle))


def owners_of(secret: str, context: Context) -> list[Manifest]:
    """The KVCluster, and for the clients' CA also the PVCs: Kubernetes keeps a Secret while any owner exists.

    So applications still trust a cluster that adopts these volumes, but one with new volumes gets a new CA.
    """
    observed = context.observed
    claims = context.own_claims if secret == client_ca_secret(observed.name) else ()
    return [
        owner_reference("KVCluster", observed.name, observed.uid),
        *(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim.name, "uid": claim.uid}
            for claim in claims
            if claim.member_id is not None and not claim.is_terminating
        ),
    ]


def _is_leaving(secret: Manifest, context: Context) -> bool:
    observed = context.observed
    living_uids = [observed.uid, *(claim.uid for claim in observed.claims if not claim.is_terminating)]
    return is_left_by_namesake(secret, "KVCluster", observed.name, living_uids)


def state_of(secret: Manifest, authority: Manifest | None, context: Context) -> SecretState:
    observed = context.observed
    metadata = secret["metadata"]
    pair = _pair(secret)
    next_pair = _pair(secret, "next")
    labels, annotations = metadata.get("labels") or {}, metadata.get("annotations") or {}
    is_authority = secret is authority
    generation = annotations.get(names.ANNOTATION_AUTHORITY_GENERATION, "")
    bundle = _bundle(secret) if is_authority else _data(secret, "ca.crt")
    trusted = _expiries_s(bundle) if is_authority else {}
    is_owned = is_owned_by(secret, observed.uid)
    return SecretState(
        is_leaving=_is_leaving(secret, context),
        version=metadata["resourceVersion"],
        is_ours=is_owned or names.common_labels(observed.name, "certificate").items() <= labels.items(),
        is_owned=all(is_owned_by(secret, owner["uid"]) for owner in owners_of(metadata["name"], context)),
        is_labelled=not context.spec.common_metadata.patch_for(metadata),
        is_user_supplied=is_authority and certificates.is_foreign_authority(pair.certificate),
        facts=certificates.certificate_info(pair),
        bundle=bundle,
        bundle_since_s=from_timestamp(annotations.get(names.ANNOTATION_AUTHORITIES_CHANGED)),
        has_current_issuer=not is_authority
        and certificates.is_issued_by(pair.certificate, _data(authority, "tls.crt")),
        is_untrusted=certificates.is_trusted_by(pair.certificate, bundle)
        and not certificates.is_trusted_by(pair.certificate, _bundle(authority)),
        generation=int(generation) if generation.isdecimal() else 0,
        has_next=bool(next_pair.key) and certificates.certificate_info(next_pair) is not None,
        is_replaced_early=annotations.get(names.ANNOTATION_REPLACED_EARLY) == "true",
        former_expiries_s=tuple(
            expiry_s
            for pem, expiry_s in trusted.items()
            if pem not in (pair.certificate, next_pair.certificate)
        ),
    )


def changed_content(
    write: Write, secrets: Mapping[str, Manifest | None], now_s: float
) -> tuple[dict[str, str | None], dict[str, str]]:
    """The keys and annotations that the step changes. A key with None is removed."""
    change = _change_authority if write.leaf is None else _change_leaf
    data, annotations = ({}, {}) if write.step is Step.ADOPT else change(write, secrets, now_s)
    return {key: base64.b64encode(value).decode() or None for key, value in data.items()}, annotations


def _change_leaf(
    write: Write, secrets: Mapping[str, Manifest | None], now_s: float
) -> tuple[dict[str, bytes], dict[str, str]]:
    leaf = write.leaf
    authority = secrets[write.group.secret]
    old = secrets[write.secret]
    assert leaf is not None
    data = {"ca.crt": _bundle(authority)}
    has_changed = data["ca.crt"] != _data(old, "ca.crt")
    if write.step is Step.ISSUE:
        issuer = _pair(authority)
        pair = certificates.issue(
            issuer,
            leaf.common_name,
            names=leaf.names,
            usages=(certificates.SERVER, certificates.CLIENT) if leaf.names else (certificates.CLIENT,),
            now_s=now_s,
            lifetime_s=write.group.settings.lifetime_s,
        )
        data |= {"tls.crt": pair.certificate, "tls.key": pair.key}
        has_changed |= not certificates.is_issued_by(_data(old, "tls.crt"), issuer.certificate)
    return data, {names.ANNOTATION_AUTHORITIES_CHANGED: to_timestamp(now_s)} if has_changed else {}


def _change_authority(
    write: Write, secrets: Mapping[str, Manifest | None], now_s: float
) -> tuple[dict[str, bytes], dict[str, str]]:
    group = write.group
    old = secrets[write.secret]
    if write.step is Step.PROMOTE:
        pair = _pair(old, "next")
        return {"tls.crt": pair.certificate, "tls.key": pair.key, "next.crt": b"", "next.key": b""}, {}
    if write.step is Step.RETIRE:
        return {"ca.crt": _data(old, "tls.crt")}, {names.ANNOTATION_REPLACED_EARLY: "false"}
    pair = certificates.make_authority(
        group.secret, now_s=now_s, lifetime_s=group.settings.authority_lifetime_s
    )
    # If the authority was lost, the members' Secrets tell which CAs they still trust.
    trusted_expiries_s = _expiries_s(b"\n".join(_data(secret, "ca.crt") for secret in secrets.values()))
    unexpired_authorities = b"".join(pem for pem, expiry_s in trusted_expiries_s.items() if expiry_s > now_s)
    stem = "tls" if write.step is Step.CREATE else "next"
    wanted_generation = group.settings.authority_generation
    generation_text = ((old or {}).get("metadata", {}).get("annotations") or {}).get(
        names.ANNOTATION_AUTHORITY_GENERATION, ""
    )
    generation = int(generation_text) if generation_text.isdecimal() else 0
    is_replaced_early = bool(unexpired_authorities) and (
        write.step is Step.CREATE or wanted_generation > generation
    )
    data = {
        f"{stem}.crt": pair.certificate,
        f"{stem}.key": pair.key,
        "ca.crt": unexpired_authorities + pair.certificate,
    }
    return data, {
        names.ANNOTATION_AUTHORITY_GENERATION: str(max(wanted_generation, generation)),
        names.ANNOTATION_REPLACED_EARLY: str(is_replaced_early).lower(),
    }
