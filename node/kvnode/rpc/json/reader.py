"""Reads protobuf messages from JSON, by the rules of protobuf's JSON mapping as etcd's gateway applies them.

Field names may have either spelling (``sort_order``, ``sortOrder``).  Bytes may use either alphabet of
base64, with or without padding.  64-bit integers may be numbers or strings, and enums names or numbers.
Unknown fields and unknown enum names are skipped.  Error messages match etcd's, including the position.

``google.protobuf.json_format`` takes 1.3 times as long for a put or a transaction.  It also rounds 64-bit
integers that have a fraction or an exponent, and accepts invalid base64.
"""

from __future__ import annotations

import binascii
import json
import re
from json.decoder import scanstring  # type: ignore[attr-defined]  # has no type stub
from typing import Any, Final, TypeVar

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

from kvnode.descriptors import is_repeated
from kvnode.rpc.json.syntax import UNEXPECTED_END, syntax_error

__all__ = ["JsonError", "as_text", "read_message"]

MessageT = TypeVar("MessageT", bound=Message)

#: Largest depth of nested messages; protobuf's own parser accepts no more.
MAX_DEPTH: Final = 100

_STRING: Final = r'"[^"\\\x00-\x1f]*(?:\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})[^"\\\x00-\x1f]*)*"'
_NUMBER: Final = r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?"
_DELIMITED: Final = r"(?![-+._a-zA-Z0-9])"
_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NAME: Final = re.compile(rf"({_STRING})[ \t\r\n]*:[ \t\r\n]*")
_SCALAR: Final = re.compile(rf"({_STRING})|({_NUMBER}){_DELIMITED}|(true|false|null){_DELIMITED}")
_INTEGER: Final = re.compile(rf"(-?)(0|[1-9][0-9]*)(?:\.([0-9]+))?(?:[eE]([-+]?)0*([0-9]+))?{_DELIMITED}")
#: The surrogates that ``as_text`` produces for invalid UTF-8, which JSON's grammar would let pass.
_INVALID_UTF8: Final = re.compile("[\udc80-\udcff]")

_BYTES: Final = FieldDescriptor.TYPE_BYTES
_TEXT: Final = FieldDescriptor.TYPE_STRING
_BOOL: Final = FieldDescriptor.TYPE_BOOL
_ENUM: Final = FieldDescriptor.TYPE_ENUM
_MESSAGE: Final = FieldDescriptor.TYPE_MESSAGE

#: Limits of the integer types, and the name of each type in errors.
_BOUNDS: Final = {
    FieldDescriptor.TYPE_INT32: (-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT32: (0, 2**32 - 1),
    FieldDescriptor.TYPE_UINT64: (0, 2**64 - 1),
}
_KINDS: Final = {
    _BYTES: "bytes",
    _TEXT: "string",
    _BOOL: "bool",
    _ENUM: "enum",
    FieldDescriptor.TYPE_INT32: "int32",
    FieldDescriptor.TYPE_INT64: "int64",
    FieldDescriptor.TYPE_UINT32: "uint32",
    FieldDescriptor.TYPE_UINT64: "uint64",
}


class JsonError(ValueError):
    """The text is not valid JSON for the message; the argument is etcd's error text."""


def read_message(data: bytes, message: MessageT) -> MessageT:
    """Fill ``message`` from the first JSON value in ``data`` and return it; without a value it stays empty.

    Raises:
        JsonError: The value is invalid; the message may be partly filled.
    """
    text = as_text(data)
    start = _skip_space(text, 0)
    if start < len(text):
        _read(text, start, message)
    return message


class _MismatchError(Exception):
    """The value does not fit the message, or is not even valid JSON."""


class _Field:
    """What the reader needs to know about a field."""

    __slots__ = ("enum", "is_list", "json_name", "kind", "message", "name", "number", "oneof")

    def __init__(self, field: FieldDescriptor) -> None:
        self.name = field.name
        self.json_name = field.json_name
        self.number = field.number
        self.kind = field.type
        self.is_list: bool = is_repeated(field)
        self.oneof: str | None = field.containing_oneof.full_name if field.containing_oneof else None
        self.enum: EnumDescriptor | None = field.enum_type
        self.message: Descriptor | None = field.message_type


def _fields_of(descriptor: Descriptor) -> dict[str, _Field]:
    fields = _known_fields.get(descriptor.full_name)
    if fields is None:
        declared = [_Field(field) for field in descriptor.fields]
        fields = {field.name: field for field in declared} | {field.json_name: field for field in declared}
        _known_fields[descriptor.full_name] = fields
    return fields


_known_fields: dict[str, dict[str, _Field]] = {}


def as_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    return match.end() if match else position


def _read(text: str, start: int, message: Message) -> None:
    try:
        _Reader(text, start).message(message, 0)
    except _MismatchError as mismatch:
        # Like Go, report a syntax error anywhere in the value rather than the mismatch.
        raise JsonError(syntax_error(text, start) or f"proto: {mismatch}") from None


class _Reader:
    """Reads one value; positions in errors count from the value's start."""

    def __init__(self, text: str, start: int) -> None:
        self._text = text
        self._start = start
        self._position = start

    def message(self, message: Any, depth: int) -> None:
        if depth >= MAX_DEPTH:
            raise _MismatchError("exceeded max recursion depth")
        text = self._text
        self._expect_opener("{")
        if self._accept_closer("}"):
            return
        fields = _fields_of(message.DESCRIPTOR)
        seen: set[int | str] = set()
        while True:
            match = _NAME.match(text, self._position)
            if match is None:
                raise _MismatchError("no name")
            raw, at = match[1], self._position
            self._position = match.end()
            field = fields.get(self._unquoted(raw, at))
            if field is None:
                self._skip()
            elif field.number in seen:
                raise self._error(at, f"duplicate field {raw}")
            else:
                seen.add(field.number)
                if text.startswith("null", self._position):
                    self._scalar()
                else:
                    self._field(message, field, raw, at, seen, depth)
            if self._ends_container("}"):
                return

    def _field(
        self, message: Any, field: _Field, raw: str, at: int, seen: set[int | str], depth: int
    ) -> None:
        name = field.name
        if field.is_list:
            self._list(getattr(message, name), field, depth)
            return
        if field.oneof is not None:
            if field.oneof in seen:
                raise self._error(at, f"error parsing {raw}, oneof {field.oneof} is already set")
            seen.add(field.oneof)
        if field.kind == _MESSAGE:
            child = getattr(message, name)
            child.SetInParent()
            self.message(child, depth + 1)
        else:
            value = self._value(field)
            if value is not None:
                setattr(message, name, value)

    def _list(self, items: Any, field: _Field, depth: int) -> None:
        self._expect_opener("[")
        if self._accept_closer("]"):
            return
        while True:
            if field.kind == _MESSAGE:
                self.message(items.add(), depth + 1)
            else:
                value = self._value(field)
                if value is not None:
                    items.append(value)
            if self._ends_container("]"):
                return

    def _value(self, field: _Field) -> bytes | str | int | bool | None:
        """Read a scalar.  Return None for an unknown enum name."""
        at = self._position
        if self._text[at : at + 1] in ("{", "["):
            raw = self._text[at]
            string = number = literal = None
        else:
            string, number, literal = self._scalar()
            raw = string or number or literal or ""
        kind = field.kind
        value: bytes | str | int | bool | None = None
        if string is not None:
            text = self._unquoted(string, at)
            if kind == _BYTES:
                value = _decode_base64(text)
            elif kind == _TEXT:
                value = text
            elif kind == _ENUM:
                assert field.enum is not None
                known = field.enum.values_by_name.get(text)
                return known.number if known is not None else None
            elif kind in _BOUNDS:
                value = _parse_integer(text, *_BOUNDS[kind])
        elif number is not None:
            if kind == _ENUM:
                value = _parse_integer(number, *_BOUNDS[FieldDescriptor.TYPE_INT32])
            elif kind in _BOUNDS:
                value = _parse_integer(number, *_BOUNDS[kind])
        elif literal in ("true", "false") and kind == _BOOL:
            value = literal == "true"
        if value is None:
            raise self._error(at, f"invalid value for {_KINDS[kind]} field {field.json_name}: {raw}")
        return value

    def _scalar(self) -> tuple[str | None, str | None, str | None]:
        """Read a scalar.  Return ``(string, number, literal)``, of which exactly one is not None."""
        text, at = self._text, self._position
        if text.startswith('"', at):
            try:
                # On long strings, this is five times as fast as a regular expression.
                _, end = scanstring(text, at + 1)
            except ValueError:
                raise _MismatchError("no value") from None
            self._position = _skip_space(text, end)
            return text[at:end], None, None
        match = _SCALAR.match(text, at)
        if match is None:
            raise _MismatchError("no value")
        self._position = _skip_space(text, match.end())
        return None, match[2], match[3]

    def _skip(self) -> None:
        """Skip any value, without recursion, so that its depth doesn't matter."""
        text = self._text
        closers: list[str] = []
        while True:
            char = text[self._position : self._position + 1]
            if char in ("{", "[") and char:
                self._position = _skip_space(text, self._position + 1)
                closer = "}" if char == "{" else "]"
                if not self._accept_closer(closer):
                    closers.append(closer)
                    self._skip_name(closer)
                    continue
            else:
                at = self._position
                string, _, _ = self._scalar()
                if string is not None:
                    self._check_text(string, at)
            while closers and self._ends_container(closers[-1]):
                closers.pop()
            if not closers:
                return
            self._skip_name(closers[-1])

    def _skip_name(self, closer: str) -> None:
        if closer == "}":
            match = _NAME.match(self._text, self._position)
            if match is None:
                raise _MismatchError("no name")
            self._check_text(match[1], self._position)
            self._position = match.end()

    def _expect_opener(self, bracket: str) -> None:
        if self._text[self._position : self._position + 1] != bracket:
            raise self._unexpected()
        self._position = _skip_space(self._text, self._position + 1)

    def _accept_closer(self, bracket: str) -> bool:
        """Skip a closing bracket.  Return False if something else comes next."""
        if self._text[self._position : self._position + 1] != bracket:
            return False
        self._position = _skip_space(self._text, self._position + 1)
        return True

    def _ends_container(self, bracket: str) -> bool:
        """Skip what follows an element.  Return whether it was the last one."""
        if self._accept_closer(bracket):
            return True
        if self._text[self._position : self._position + 1] != ",":
            raise _MismatchError("no comma")
        self._position = _skip_space(self._text, self._position + 1)
        return False

    def _unquoted(self, raw: str, at: int) -> str:
        self._check_text(raw, at)
        return raw[1:-1] if "\\" not in raw else json.loads(raw)

    def _check_text(self, raw: str, at: int) -> None:
        """Refuse text that JSON allows, but protobuf's strings don't."""
        if raw.isascii() and "\\u" not in raw:
            return
        if _INVALID_UTF8.search(raw):
            raise _MismatchError(f"syntax error {self._line_and_column(at)}: invalid UTF-8 in string")
        pair_end = 0
        for match in _ESCAPE.finditer(raw):
            if match.start() >= pair_end and match[1] and 0xD800 <= int(match[1], 16) < 0xE000:
                self._check_surrogate_pair(int(match[1], 16), at + match.end(), at)
                pair_end = match.end() + len(_HALF_ESCAPE)

    def _check_surrogate_pair(self, first: int, position: int, at: int) -> None:
        """Refuse half of a surrogate pair; ``position`` is where the other half should be."""
        following = self._text[position : position + len(_HALF_ESCAPE)]
        if len(following.encode("utf-8", "surrogateescape")) < len(_HALF_ESCAPE):
            raise _MismatchError(UNEXPECTED_END)
        match = _ESCAPE.fullmatch(following)
        second = int(match[1], 16) if match is not None and match[1] else 0
        if first >= 0xDC00 or not 0xDC00 <= second < 0xE000:
            quoted = json.dumps(following, ensure_ascii=False)
            raise _MismatchError(
                f"syntax error {self._line_and_column(at)}: invalid escape code {quoted} in string"
            )

    def _unexpected(self) -> _MismatchError:
        at = self._position
        match = _SCALAR.match(self._text, at)
        if match and match[1]:
            self._check_text(match[1], at)
        token = match[0] if match else self._text[at : at + 1]
        return _MismatchError(f"syntax error {self._line_and_column(at)}: unexpected token {token}")

    def _error(self, at: int, text: str) -> _MismatchError:
        return _MismatchError(f"{self._line_and_column(at)}: {text}")

    def _line_and_column(self, at: int) -> str:
        before = self._text[self._start : at]
        line = before.count("\n") + 1
        return f"(line {line}:{len(before) - before.rfind(chr(10))})"


_ESCAPE: Final = re.compile(r"\\(?:u([0-9a-fA-F]{4})|.)")
#: An example of half a surrogate pair; only its length matters.
_HALF_ESCAPE: Final = "\\ud800"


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
