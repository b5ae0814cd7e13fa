"""Turns a value into text for people: as it is, as JSON or YAML, or as a hex dump."""

import re
from dataclasses import dataclass
from typing import Any, Final

from kvtools.console import kubernetes
from kvtools.console.documents import as_json, as_yaml, indented, parsed_json
from kvtools.console.messages import Json

__all__ = ["MASK", "View", "as_plain_text", "is_secret", "show"]

MASK: Final = "••••••••"
# Browsers take seconds to lay out much more than this.
_SHOWN_CHARACTERS: Final = 200_000
_HEX_LINE_BYTES: Final = 16
_HEX_LINE_CHARACTERS: Final = 76

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
_YAML_START: Final = re.compile(r"(?:#.*\n|\r?\n)*(?:---|- |[\w.-]+:\s)")
_SECRETS_FOLDER: Final = re.compile(rb"(?:^|/)registry/secrets/")
_SECRET_IN_YAML: Final = re.compile(rb"""^kind: *["']?Secret["']?\s*(?:#|$)""", re.MULTILINE)
_ENCRYPTED: Final = re.compile(rb"k8s:enc:(\w+):")
_PRINTABLE: Final = bytes(byte if 32 <= byte < 127 else ord(".") for byte in range(256))


@dataclass(frozen=True, slots=True)
class View:
    """How the user wants to see a value."""

    #: text, json, yaml or hex.  If the value has no such form, the most readable form is used.
    form: str = ""
    #: Show the contents of Kubernetes Secrets.
    reveals: bool = False
    has_managed_fields: bool = False
    #: Don't truncate a long value.
    is_whole: bool = False


def as_plain_text(value: bytes) -> str | None:
    """Return the value as text; None if it is binary."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text


def is_secret(key: bytes, value: bytes) -> bool:
    """Return whether this is a Kubernetes Secret, by its key or by its content."""
    if _SECRETS_FOLDER.search(key):
        return not _ENCRYPTED.match(value)
    if b"Secret" not in value:
        return False
    if value.startswith(kubernetes.CBOR_MAGIC):
        # In CBOR, D and F are the headers of byte strings with 4 and 6 bytes.
        return b"DkindFSecret" in value
    if value.startswith(kubernetes.MAGIC):
        return b"\x12\x06Secret" in value[:64]  # the kind in the envelope, even if the rest is damaged
    return bool(_SECRET_IN_YAML.search(value)) or _kind(parsed_json(as_plain_text(value))) == "v1 Secret"


def show(key: bytes, value: bytes, view: View) -> Json:
    """Return the text of a value, the forms that it has, and what the reader should know about it."""
    text = as_plain_text(value)
    decoded = kubernetes.decode(value)
    data = parsed_json(text) if decoded is None else decoded
    kind = _kind(data)
    secret = is_secret(key, value)
    is_masked = secret and not view.reveals

    if data is not None:
        forms = ["yaml", "json"] if kind else ["json", "yaml"]
    else:
        forms = ["yaml"] if text and "\n" in text and _YAML_START.match(text[:4096]) else []
    if is_masked and kind != "v1 Secret":
        forms = ["text"]
        data = None
        text = MASK
    elif not is_masked:
        forms += ["hex"] if text is None else ["text", "hex"]
    form = view.form if view.form in forms else forms[0]

    metadata = data.get("metadata") if kind else None
    has_managed_fields = isinstance(metadata, dict) and "managedFields" in metadata
    if isinstance(metadata, dict) and not view.has_managed_fields:
        metadata.pop("managedFields", None)
    if is_masked and data is not None:
        data = _masked(data)

    if form == "hex":
        lines = len(value) if view.is_whole else _SHOWN_CHARACTERS // _HEX_LINE_CHARACTERS + 1
        text = _hex_dump(value[: lines * _HEX_LINE_BYTES])
    elif form == "yaml" and data is not None:
        text = as_yaml(data, is_sorted=bool(kind))
    elif form == "json":
        text = indented(as_json(data) if kind or text is None else text)
    assert text is not None
    encrypted = _ENCRYPTED.match(value)
    return {
        "text": text if view.is_whole else text[:_SHOWN_CHARACTERS],
        "is_cut": not view.is_whole and len(text) > _SHOWN_CHARACTERS,
        "form": form,
        "forms": forms,
        "kind": kind,
        "is_secret": secret,
        "is_masked": is_masked,
        "has_managed_fields": has_managed_fields,
        "encrypted_with": encrypted[1].decode() if encrypted else "",
    }


def _kind(data: Any) -> str:
    """Return the API version and kind of a Kubernetes object; "" for other data."""
    if isinstance(data, dict) and all(type(data.get(name)) is str for name in ("apiVersion", "kind")):
        return f"{data['apiVersion']} {data['kind']}"
    return ""


def _masked(secret: Json) -> Json:
    def hidden(part: Any) -> Any:
        return dict.fromkeys(part, MASK) if isinstance(part, dict) else MASK

    harmless = ("apiVersion", "kind", "metadata", "type", "immutable")
    result = {name: part if name in harmless else hidden(part) for name, part in secret.items()}
    metadata = result.get("metadata")
    # `kubectl apply` and other tools keep a copy of the data in an annotation.
    if isinstance(metadata, dict):
        metadata |= {name: hidden(part) for name, part in metadata.items() if str(name) == "annotations"}
    return result


def _hex_dump(value: bytes) -> str:
    lines = []
    for offset in range(0, len(value), _HEX_LINE_BYTES):
        part = value[offset : offset + _HEX_LINE_BYTES]
        lines.append(f"{offset:08x}  {part.hex(' '):47}  {part.translate(_PRINTABLE).decode()}")
    return "\n".join(lines)
