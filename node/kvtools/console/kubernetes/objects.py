"""Decodes an object with ``schema.json``, which ``.ci/release/kubernetes_schema.py`` writes.

The schema gives each field of a message as ``[JSON name, type, flags]``.  A field without a name is inlined.
The flags are ``l`` for a list, ``m`` for a map, and ``o`` if JSON omits the zero value.
"""

import base64
import json
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any, Final

from kvnode.base.proto_fields import fields

from kvtools.console.documents import exact_float
from kvtools.console.kubernetes.wire import by_number, guessed, signed

__all__ = ["CBOR_MAGIC", "MAGIC", "decode"]

MAGIC: Final = b"k8s\x00"
CBOR_MAGIC: Final = b"\xd9\xd9\xf7"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
# The errors for bytes that don't fit the schema.
_DECODE_ERRORS: Final = (ValueError, TypeError, AttributeError, OverflowError, RecursionError)


@cache
def _schema() -> Any:
    return json.loads(Path(__file__).with_name("schema.json").read_text())


def decode(value: bytes) -> dict[str, Any] | None:
    """Return the object in a stored value; None if there is none.  Unknown fields keep their numbers."""
    if not value.startswith(MAGIC):
        return None
    with suppress(*_DECODE_ERRORS):
        envelope: dict[int, Any] = dict(fields(value[len(MAGIC) :]))
        names: dict[int, Any] = dict(fields(envelope.get(1, b"")))
        head = {"apiVersion": names.get(1, b"").decode(), "kind": names.get(2, b"").decode()}
        message = _schema()["kinds"].get("{apiVersion} {kind}".format_map(head))
        if message is not None:
            with suppress(*_DECODE_ERRORS):
                return head | _message(message, envelope.get(2, b""))
        if head["kind"]:
            return head | by_number(envelope.get(2, b""))
    return None


def _message(name: str, data: bytes) -> dict[str, Any]:
    known = _schema()["messages"][name]
    result: dict[str, Any] = {}
    unknown: dict[str, list[Any]] = {}
    content: Any
    for number, content in fields(data):
        if str(number) not in known:
            unknown.setdefault(str(number), []).append(guessed(content))
            continue
        field, kind, flags = known[str(number)]
        if "m" in flags:
            entry: dict[int, Any] = dict(fields(content))
            result.setdefault(field, {})[entry.get(1, b"").decode()] = _value(kind, entry.get(2, b""))
        elif "l" in flags:
            result.setdefault(field, []).append(_value(kind, content))
        elif not field:
            result |= _value(kind, content)
        elif (value := _value(kind, content)) or "o" not in flags:
            result[field] = value
    return result | {number: values[0] if len(values) == 1 else values for number, values in unknown.items()}


def _value(kind: str, content: Any) -> Any:
    match kind:
        case "string":
            return content.decode(errors="replace")
        case "bytes":
            return base64.b64encode(content).decode()
        case "int":
            return signed(content)
        case "bool":
            return content > 0
    if kind in _schema()["messages"]:
        return _message(kind, content)
    # The remaining types have a custom JSON form.
    parts: dict[int, Any] = dict(fields(content))
    match kind:
        case "Time" | "MicroTime" if not parts:
            return None
        case "Time" | "MicroTime":
            moment = _EPOCH + timedelta(seconds=signed(parts.get(1, 0)), microseconds=parts.get(2, 0) // 1000)
            precision = "seconds" if kind == "Time" else "microseconds"
            return moment.isoformat(timespec=precision).replace("+00:00", "Z")
        case "Duration":
            return f"{signed(parts.get(1, 0)) / 1e9:g}s"
        case "Quantity":
            return parts.get(1, b"0").decode()
        case "IntOrString":
            return parts.get(3, b"").decode() if parts.get(1) else signed(parts.get(2, 0))
        case "Strings":
            return [_value("string", item) for _, item in fields(content)]
    raw = parts.get(1, b"null")  # FieldsV1 and RawExtension
    try:
        return json.loads(raw, parse_float=exact_float)
    except ValueError:
        return decode(raw) or _value("bytes", raw)
