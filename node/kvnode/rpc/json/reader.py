"""Reads protobuf messages from JSON, by the rules of protobuf's JSON mapping as etcd's gateway applies them.

Field names may have either spelling (``sort_order``, ``sortOrder``).  Bytes may use either alphabet of
base64, with or without padding.  64-bit integers may be numbers or strings, and enums names or numbers.
Unknown fields and unknown enum names are skipped.

``google.protobuf.json_format`` is slower, rounds 64-bit integers that have a fraction or an exponent, and
accepts invalid base64.
"""

import binascii
import json
import re
from functools import cache
from typing import Any, Final, TypeVar

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from kvnode.descriptors import is_repeated

__all__ = ["MAX_VALUES", "JsonError", "check_beginning", "read_message"]

MessageT = TypeVar("MessageT", bound=Message)

#: Largest depth of nested messages; protobuf's own parser accepts no more.
MAX_DEPTH: Final = 100
#: `json` builds all values, also those of unknown fields.  This many take up to 25 MB, and hold the GIL.
MAX_VALUES: Final = 100_000

_INTEGER: Final = re.compile(
    r"(-?)(0|[1-9][0-9]*)(?:\.([0-9]+))?(?:[eE]([-+]?)0*([0-9]+))?(?![-+._a-zA-Z0-9])"
)
#: An escape.  The group matches half of a surrogate pair.
_ESCAPE: Final = re.compile(r"\\(?:ud[89ab]..\\ud[c-f]|(ud[89a-f])|.)", re.IGNORECASE)
#: What may be the beginning of a word, a number or an escape.
_CUT_OFF: Final = re.compile(r"[-+.\\a-zA-Z0-9]{0,11}")
_BOUNDS: Final = {
    FieldDescriptor.TYPE_ENUM: (-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_INT32: (-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT32: (0, 2**32 - 1),
    FieldDescriptor.TYPE_UINT64: (0, 2**64 - 1),
}
_EXPECTED: Final = {
    FieldDescriptor.TYPE_BYTES: "a string in base64",
    FieldDescriptor.TYPE_STRING: "a string",
    FieldDescriptor.TYPE_BOOL: "true or false",
}


class JsonError(ValueError):
    """The text is not valid JSON for the message."""


def _refuse_constant(name: str) -> None:
    raise JsonError(f"invalid JSON: {name} is not a number")


#: An object becomes a tuple of its pairs, so that a repeated name is seen.  A number stays text, as bytes.
_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=str.encode, parse_float=str.encode, parse_constant=_refuse_constant
)


def read_message(data: bytes, message: MessageT, max_values: int = MAX_VALUES) -> MessageT:
    """Fill ``message`` from the first JSON value in ``data`` and return it; without a value it stays empty.

    Raises:
        JsonError: The value is invalid; the message may be partly filled.
    """
    if len(data) > max_values and sum(map(data.count, b",[{")) > max_values:
        raise JsonError(f"the request has more than {max_values} JSON values")
    if text := data.decode("utf-8", "surrogateescape").lstrip(" \t\r\n"):
        pairs, end = _decoded(text, is_whole=True)
        if not text.isascii() and re.search("[\udc80-\udcff]", text[:end]):
            raise JsonError("invalid JSON: a string is not UTF-8")
        if "\\u" in text and any(escape[1] for escape in _ESCAPE.finditer(text, 0, end)):
            raise JsonError("invalid JSON: a string has half of a surrogate pair")
        _fill(message, pairs, 0)
    return message


def check_beginning(data: bytes) -> None:
    """Raise JsonError for a syntax error that no further bytes can cure."""
    _decoded(data.decode("utf-8", "surrogateescape"), is_whole=False)


def _decoded(text: str, *, is_whole: bool) -> tuple[object, int]:
    try:
        return _DECODER.raw_decode(text)
    except json.JSONDecodeError as error:
        if not is_whole and (error.msg.startswith("Unterminated") or _CUT_OFF.fullmatch(text, error.pos)):
            return None, 0
        raise JsonError(f"invalid JSON: {error}") from None
    except RecursionError:
        raise JsonError("the JSON is nested too deeply") from None


@cache
def _fields_of(descriptor: Descriptor) -> dict[str, tuple[FieldDescriptor, bool]]:
    """Return each field under both its names, and whether it is a list."""
    return {
        name: (field, is_repeated(field))
        for field in descriptor.fields
        for name in (field.name, field.json_name)
    }


def _fill(message: Any, pairs: object, depth: int) -> None:
    if depth >= MAX_DEPTH:
        raise JsonError("the JSON is nested too deeply")
    if type(pairs) is not tuple:
        raise JsonError(f"a {message.DESCRIPTOR.name} must be a JSON object")
    fields = _fields_of(message.DESCRIPTOR)
    seen = set()
    for name, value in pairs:
        if name not in fields:
            continue
        field, is_list = fields[name]
        if field.number in seen:
            raise JsonError(f"duplicate field {name}")
        seen.add(field.number)
        if value is None:
            continue
        if (oneof := field.containing_oneof) and (other := message.WhichOneof(oneof.name)):
            raise JsonError(f"the fields {other} and {name} exclude each other")
        if is_list and type(value) is not list:
            raise JsonError(f"the field {name} must be a list")
        for item in value if is_list else (value,):
            if field.message_type is not None:
                child = getattr(message, field.name).add() if is_list else getattr(message, field.name)
                child.SetInParent()
                _fill(child, item, depth + 1)
            elif (scalar := _scalar(field, item)) is not None and is_list:
                getattr(message, field.name).append(scalar)
            elif scalar is not None:
                setattr(message, field.name, scalar)


def _scalar(field: FieldDescriptor, value: Any) -> object:
    """Return None for an unknown enum name."""
    kind, given = field.type, type(value)
    found: object = None
    if kind == FieldDescriptor.TYPE_BYTES and given is str:
        found = _decode_base64(value)
    elif (kind, given) in ((FieldDescriptor.TYPE_STRING, str), (FieldDescriptor.TYPE_BOOL, bool)):
        found = value
    elif field.enum_type is not None and given is str:
        return known.number if (known := field.enum_type.values_by_name.get(value)) else None
    elif kind in _BOUNDS and given in (str, bytes):
        found = _parse_integer(value if given is str else value.decode(), *_BOUNDS[kind])
    if found is None:
        expected = _EXPECTED.get(kind) or "an integer from {} to {}".format(*_BOUNDS[kind])
        raise JsonError(f"the field {field.name} must be {expected}")
    return found


def _decode_base64(text: str) -> bytes | None:
    """Decode base64.  Return None if the text is not valid."""
    if "-" in text or "_" in text:
        if "+" in text or "/" in text:
            return None
        text = text.replace("-", "+").replace("_", "/")
    if "\r" in text or "\n" in text:
        # Line breaks count toward the length that decides whether padding is expected.  Otherwise they are
        # ignored.
        length = len(text)
        text = text.replace("\r", "").replace("\n", "")
        if length % 4 == 0 and len(text) % 4:
            return None
    if len(text) % 4:
        if "=" in text:
            return None
        text += "=" * (-len(text) % 4)
    elif text.endswith("==="):
        return None
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except ValueError:
        return None


#: An exponent with more digits exceeds the length of any input, so it can't yield a valid integer.  Checked
#: first, because ``int`` refuses strings with thousands of digits.
_EXPONENT_DIGITS: Final = 18


def _parse_integer(text: str, low: int, high: int) -> int | None:
    """Parse an integer in any of JSON's notations.  Return None if it is not one, or out of bounds."""
    match = _INTEGER.match(text)
    if match is None:
        return None
    sign, digits, fraction, exponent_sign, exponent_digits = match.groups()
    fraction = (fraction or "").rstrip("0")
    # Don't count a leading zero as a digit below.
    if digits == "0":
        digits = ""
    if not digits and not fraction:
        return 0
    if exponent_digits and len(exponent_digits) > _EXPONENT_DIGITS:
        return None
    exponent = int((exponent_sign or "") + (exponent_digits or "0"))
    if exponent >= 0:
        # 64-bit integers have at most 20 digits.
        if len(fraction) > exponent or len(digits) + exponent > 20:
            return None
        digits += fraction + "0" * (exponent - len(fraction))
    else:
        kept = len(digits) + exponent
        if fraction or kept < 0 or digits[kept:].strip("0"):
            return None
        digits = digits[:kept]
    value = int(sign + (digits or "0"))
    return value if low <= value <= high else None
