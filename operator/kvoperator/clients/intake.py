"""The one entrance for Kubernetes objects. It drops what the operator doesn't use, and limits the rest.

Every team can write objects that the operator reads. One that exceeds a limit must hold up only the
resources that need it:

- In one of our own resources, the offending field of the spec is replaced by a mark. `model.reading`
  turns that into a SpecError, so the status names the field, and the other fields stay readable.
- Of any other object, only the name and the mark remain. Whoever reads it gets a LimitError.
"""

import base64
import json
import logging
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final

from kvoperator.clients.json_stream import MAX_DEPTH, TOO_DEEP
from kvoperator.clients.pem_limits import excess_in_certificates
from kvoperator.errors import LimitError
from kvoperator.model import names
from kvoperator.model.network import summarized
from kvoperator.model.reading import EXCESS

__all__ = ["IDENTITY", "admit", "size_of", "whole"]

logger = logging.getLogger(__name__)

_Object = dict[str, Any]

_MAX_SIZE: Final = 1 << 20
"""As `size_of` counts. A member's pod has about 25 KiB."""
_MAX_SPEC_SIZE: Final = _MAX_SIZE // 2
"""The objects that the operator makes from a spec must stay within their own limit."""
_MAX_SECRET_SIZE: Final = 2 * _MAX_SIZE
"""Kubernetes allows 1 MiB of data, before base64."""
_VALUE_BYTES: Final = 64
"""About what Python needs for the smallest value."""
_MAX_LOGIN_BYTES: Final = 4096
_MAX_MESSAGE: Final = 1024
_MAX_ENTRIES: Final = 100
"""Of each list or map in metadata that is too large."""

IDENTITY: Final = ("namespace", "name", "uid", "resourceVersion")
_SCALARS: Final = (*IDENTITY, "generation", "creationTimestamp", "deletionTimestamp")
_OUR_PREFIXES: Final = (f"{names.GROUP}/", "app.kubernetes.io/")


def admit(obj: _Object) -> _Object:
    """What the operator keeps of an object from the API server, which must have its ``kind``."""
    if "name" not in (obj.get("metadata") or {}):
        return obj  # a bookmark of a watch, or the Status of a request
    obj = _used_fields(obj)
    kind, metadata = obj["kind"], obj["metadata"]
    if obj.get("apiVersion", "").startswith(f"{names.GROUP}/"):
        return _admit_own(obj)
    requirement = _excess_in_secret(obj) if kind == "Secret" else _excess(obj, _MAX_SIZE)
    if not requirement:
        return obj
    _log(obj, requirement)
    return {
        "kind": kind,
        "metadata": {**_only(metadata, *IDENTITY), "labels": _ours(metadata.get("labels"))},
        EXCESS: requirement,
    }


def whole(obj: _Object) -> _Object:
    """Return the object, or raise LimitError if `admit` has kept only its name."""
    if EXCESS in obj:
        message = (
            f"the operator doesn't read {obj['kind']} {obj['metadata']['name']}: it must be {obj[EXCESS]}"
        )
        raise LimitError(message, code=413)
    return obj


def size_of(value: object) -> int:
    """About the bytes of memory that a JSON value takes."""
    return _size_of_text(_text_of(value))


def _text_of(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, check_circular=False, separators=("\0", ":"))


def _size_of_text(text: str) -> int:
    # Unlike a comma, the separator of `_text_of` can't stand in a string.
    return len(text) + _VALUE_BYTES * sum(map(text.count, "\0{["))


def _excess(value: object, max_size: int) -> str:
    """The requirement that the value fails; empty if there is none."""
    text = _text_of(value)
    if f'{{"{TOO_DEEP}":' in text:
        return f"nested at most {MAX_DEPTH} levels deep"
    return f"smaller than {max_size >> 10} KiB" if _size_of_text(text) > max_size else ""


def _excess_in_secret(secret: _Object) -> str:
    if requirement := _excess(secret, _MAX_SECRET_SIZE):
        return requirement
    data = secret.get("data") or {}
    for key in ("username", "password"):
        if len(base64.b64decode(data.get(key) or "")) > _MAX_LOGIN_BYTES:
            return f"a Secret whose {key} has at most {_MAX_LOGIN_BYTES} bytes"
    for key in ("ca.crt", "tls.crt"):
        if data.get(key) and (allowed := excess_in_certificates(base64.b64decode(data[key]))):
            return f"a Secret whose {key} has {allowed}"
    return ""


def _admit_own(obj: _Object) -> _Object:
    """Only the operator writes the status, so that needs no limit here."""
    if requirement := _excess(obj["metadata"], _MAX_SIZE):
        _log(obj, f"{requirement}, or the operator reads only its own metadata")
        obj = {**obj, "metadata": _own_metadata(obj["metadata"])}
    if not _excess(obj.get("spec"), _MAX_SPEC_SIZE):
        return obj
    spec = dict(obj["spec"])
    for field, value in spec.items():
        if requirement := _excess(value, _MAX_SPEC_SIZE):
            spec[field] = {EXCESS: requirement}
    for field in sorted(spec, key=lambda field: -size_of(spec[field])):
        if size_of(spec) > _MAX_SPEC_SIZE:
            spec[field] = {EXCESS: f"smaller, so that the spec stays below {_MAX_SPEC_SIZE >> 10} KiB"}
    _log(obj, _excess(obj["spec"], _MAX_SPEC_SIZE))
    return {**obj, "spec": spec}


def _own_metadata(metadata: _Object) -> _Object:
    finalizers = sorted(metadata.get("finalizers") or (), key=lambda name: name != names.FINALIZER)
    return {
        **_only(metadata, *_SCALARS),
        "labels": _ours(metadata.get("labels")),
        "annotations": _ours(metadata.get("annotations")),
        "finalizers": finalizers[:_MAX_ENTRIES],
    }


def _ours(entries: Mapping[str, str] | None) -> dict[str, str]:
    ours = (entry for entry in (entries or {}).items() if entry[0].startswith(_OUR_PREFIXES))
    return dict(islice(ours, _MAX_ENTRIES))


def _only(fields: _Object, *keys: str) -> _Object:
    return {key: fields[key] for key in keys if key in fields}


def _log(obj: _Object, requirement: str) -> None:
    metadata = obj["metadata"]
    details = {
        "type": obj["kind"],
        "object": f"{metadata.get('namespace', '')}/{metadata['name']}",
        "error": f"it must be {requirement}",
    }
    logger.warning("an object exceeds a limit", extra=details)


# -- the fields that the operator uses -----------------------------------------


def _used_fields(obj: _Object) -> _Object:
    """``managedFields`` would take half of the cache's memory."""
    metadata = {key: value for key, value in obj["metadata"].items() if key != "managedFields"}
    return {**obj, "metadata": metadata} if (used := _USED.get(obj["kind"])) is None else used(obj, metadata)


def _of_cluster(cluster: _Object, metadata: _Object) -> _Object:
    """`model.requests` needs to know who has set a request."""
    if entries := cluster["metadata"].get("managedFields"):
        metadata["managedFields"] = [entry for entry in entries if entry.get("subresource") != "status"]
    return {**cluster, "metadata": metadata}


def _of_event(event: _Object, metadata: _Object) -> _Object:
    return {
        **_only(event, "kind", "firstTimestamp", "lastTimestamp", "eventTime", "series"),
        **{key: (event.get(key) or "")[:_MAX_MESSAGE] for key in ("type", "reason", "message")},
        "metadata": _only(metadata, *IDENTITY),
        "involvedObject": {"uid": event.get("involvedObject", {}).get("uid", "")[:_MAX_MESSAGE]},
    }


def _of_policy(policy: _Object, metadata: _Object) -> _Object:
    """Other programs' policies may list thousands of addresses."""
    application = (metadata.get("labels") or {}).get("app.kubernetes.io/name")
    if application in names.OPERATED_LABELS["app.kubernetes.io/name"]:
        return {**policy, "metadata": metadata}
    metadata["annotations"] = _ours(metadata.get("annotations"))
    return {**policy, "metadata": metadata, "spec": summarized(policy.get("spec") or {})}


_USED: Final[Mapping[str, Callable[[_Object, _Object], _Object]]] = {
    "KVCluster": _of_cluster,
    "Event": _of_event,
    "NetworkPolicy": _of_policy,
}
