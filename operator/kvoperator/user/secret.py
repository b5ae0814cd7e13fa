"""The Secret of a KVUser: what an application needs to connect, and the operator's notes about it."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from kvoperator.manifests.credentials import content_of, secret_with
from kvoperator.manifests.metadata import Manifest, owner_reference
from kvoperator.model import names
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.names import LABEL_USER
from kvoperator.model.status import from_timestamp, to_timestamp
from kvoperator.user.prefixes import choose_prefixes
from kvoperator.user.spec import DEFAULT_KEYS, UserSpec

__all__ = [
    "SecretNotes",
    "change_time",
    "digest_of",
    "former_entries",
    "is_own",
    "notes_of",
    "prefixes_of",
    "user_secret",
    "values_of",
]

_FILES: Final = {"ETCDCTL_CACERT": "authority", "ETCDCTL_CERT": "certificate", "ETCDCTL_KEY": "privateKey"}
_OPTIONAL_NOTES: Final = ("turn", "seed", "is_retired")
"""Left out while they are empty. After a rollback, an earlier release discards notes that it doesn't know."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretNotes:
    """The operator's state for a KVUser, kept in the Secret because more people can read the status."""

    keys: Mapping[str, str] = field(default_factory=dict)
    """The `spec.secret.keys` that the Secret was written with, so that values survive renaming a key."""
    applied: str = ""
    """Digest of the password that the operator last set in the cluster.

    If the cluster rejects the Secret's password, this shows which side has changed. A matching digest means
    that somebody changed the password in the cluster. Otherwise the Secret has a new password.
    """
    pending: str = ""
    """During a rotation: digest of the new password, which only the Secret's user has; see `user.plan`."""
    pending_until_s: int = 0
    """During a rotation: when the old credentials end."""
    turn: int = 0
    """Which of the two stand-ins the latest rotation has used."""
    seed: str = ""
    """Makes the certificate's user differ from those of the KVUser's earlier Secrets."""
    is_retired: bool = False
    """The KVUser's own user gets no role any more, because an earlier certificate may name it."""


def digest_of(user: Manifest, password: str | None) -> str:
    if password is None:
        return ""
    salt = f"{user['metadata']['namespace']}/{user['metadata']['name']}"
    return hashlib.pbkdf2_hmac("sha256", password.encode(), salt.encode(), 1000).hex()[:24]


def notes_of(secret: Manifest | None) -> SecretNotes:
    try:
        notes = SecretNotes(**json.loads((secret or {})["metadata"]["annotations"][names.ANNOTATION_NOTES]))
    except (KeyError, TypeError, ValueError):
        return SecretNotes()
    if not (isinstance(notes.keys, dict) and isinstance(notes.pending_until_s, int)):
        return SecretNotes()
    is_text = all(isinstance(text, str) and text.isascii() for text in (notes.seed, *notes.keys.values()))
    return replace(notes, turn=int(bool(notes.turn))) if is_text else SecretNotes()


def values_of(secret: Manifest | None, spec: UserSpec) -> dict[str, bytes]:
    """The Secret's values, by the fields of `spec.secret.keys`."""
    content = content_of(secret)
    keys = notes_of(secret).keys or spec.keys
    return {name: content[key] for name, key in keys.items() if content.get(key)}


def is_own(secret: Manifest, user: Manifest) -> bool:
    """Whether the operator created the Secret for this KVUser, or a backup tool restored it without owner."""
    metadata = secret["metadata"]
    owners = [owner for owner in metadata.get("ownerReferences") or () if owner.get("controller")]
    if owners:
        return bool(owners[0]["uid"] == user["metadata"]["uid"])
    # `kubectl replace` can drop the Secret's owner and labels, but keeps its uid. So also accept the uid that
    # the KVUser's status records.
    is_known = metadata["uid"] == (user.get("status") or {}).get("secretUID")
    return bool(is_known or (metadata.get("labels") or {}).get(LABEL_USER) == user["metadata"]["name"])


def prefixes_of(user: Manifest, spec: UserSpec, live: Manifest | None) -> dict[str, str]:
    """The entries that name prefixes."""
    # `spec.secret.keys` may have given such a name to the password, which must not reach the status.
    renamed = (*notes_of(live).keys.values(), *spec.keys.values())
    entries = {key: value for key, value in content_of(live).items() if key not in renamed}
    return choose_prefixes(spec, entries, user.get("status") or {})


def former_entries(live: Manifest | None, spec: UserSpec) -> list[str]:
    """The entries of 0.11.0 that the Secret still has. They stay, because a running program may read them.

    No other Secret gets them: as variables, they override an application's own settings.
    """
    renamed = (*notes_of(live).keys.values(), *spec.keys.values())
    return [name for name in ("host", "port") if name in content_of(live) and name not in renamed]


def change_time(secret: Manifest | None) -> float:
    """When the Secret last got new credentials; 0 if that is unknown."""
    annotations = (secret or {}).get("metadata", {}).get("annotations") or {}
    return from_timestamp(annotations.get(names.ANNOTATION_CREDENTIALS_CHANGED))


def _is_outdated(
    live: Manifest | None, spec: UserSpec, values: Mapping[str, bytes], notes: SecretNotes
) -> bool:
    """Whether what an application has read from ``live`` will stop working, now that it gets ``values``."""
    old_values, old_notes = values_of(live, spec), notes_of(live)
    return (
        # The user edits the password in the Secret, so only the notes show that it is new.
        (old_notes.pending or old_notes.applied) != (notes.pending or notes.applied)
        or any(old_values.get(name) != values.get(name) for name in ("endpoints", "certificate"))
        or values.get("authority", b"") not in old_values.get("authority", b"")
    )


def user_secret(
    user: Manifest,
    spec: UserSpec,
    values: Mapping[str, bytes],
    notes: SecretNotes,
    live: Manifest | None,
    common: CommonMetadata,
    now_s: float,
) -> Manifest:
    """The Secret with these values, and the same again as a host and port, and as variables of etcdctl."""
    content = {spec.keys[name]: values[name] for name in DEFAULT_KEYS if name in values}
    content["ETCDCTL_ENDPOINTS"] = values["endpoints"]
    if "password" in values:
        content["ETCDCTL_USER"] = values["username"] + b":" + values["password"]
    for variable, name in _FILES.items():
        if name in values:
            content[variable] = f"{spec.mount_path}/{spec.keys[name]}".encode()
    host = values["endpoints"].rpartition(b"/")[2].partition(b":")[0]
    address = {"host": host, "port": b"%d" % names.CLIENT_PORT}
    for name, value in address.items():
        content.setdefault(f"KVCLUSTER_{name.upper()}", value)
    content |= {name: address[name] for name in former_entries(live, spec)}
    for entry, prefix in prefixes_of(user, spec, live).items():
        content.setdefault(entry, prefix.encode())
    written = {name: value for name, value in asdict(notes).items() if value or name not in _OPTIONAL_NOTES}
    annotations = {names.ANNOTATION_NOTES: json.dumps(written, sort_keys=True)}
    if changed_s := now_s if _is_outdated(live, spec, values, notes) else change_time(live):
        annotations[names.ANNOTATION_CREDENTIALS_CHANGED] = to_timestamp(changed_s)
    user_metadata = user["metadata"]
    metadata = {
        "name": spec.secret_name,
        "namespace": user_metadata["namespace"],
        "labels": {LABEL_USER: user_metadata["name"], "app.kubernetes.io/managed-by": names.FIELD_MANAGER},
        "annotations": annotations,
        "ownerReferences": [owner_reference("KVUser", user_metadata["name"], user_metadata["uid"])],
    }
    return secret_with(content, metadata, live, common)
