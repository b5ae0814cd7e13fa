"""Parses values on the command line: durations, times, hexadecimal IDs, quoted words."""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta

import click
from kvnode.config.values import parse_duration_s

from kvtools.output.stdout import echo

__all__ = [
    "BLANKS",
    "DURATION",
    "HEX_ID",
    "LEASE_ID",
    "REVISION",
    "TIME",
    "TTL",
    "parse_time",
    "split_words",
    "unquote",
]

#: What separates words, as in etcdctl.  Python's definition of whitespace includes characters that occur in
#: keys.
BLANKS = " \t\n\f\r"

_TIME_AGO = re.compile(r"(?=[\d.])(?:(?P<days>\d+)d)?(?P<rest>[\d.][\w.]*[smh])?(?: +ago)?")
_UNIT_WORD = re.compile(r" *(second|sec|minute|min|hour|day)s?\b")
#: `_TIME_FORMAT` admits only unambiguous times, because `fromisoformat` is too lenient.  That function
#: accepts any character after the date, reads ``14-05`` as an hour and a zone, and ``14.30`` as 0.3 s past
#: the hour.  It also reads a zone in ``1405-10``, where the user may mean seconds, and a time in ``+02:00``
#: after a date, where the user may mean a zone.
_DATE = r"\d{4}(-\d\d-\d\d|\d{4}|-?W\d\d(-?\d)?)"
_ZONE = r" ?(Z|[+-]\d\d:[0-5]\d(:\d\d)?|\+\d\d([0-5]\d){0,2})"
_CLOCK = (
    rf"\d\d(:?\d\d)?({_ZONE})?|\d\d:?\d\d ?-\d\d[0-5]\d|\d\d:\d\d ?-(0\d|1[0-2])"
    rf"|\d\d(:\d\d:|\d\d)\d\d([.,]\d+)?({_ZONE}| ?-\d\d([0-5]\d)?)?"
)
_TIME_FORMAT = re.compile(rf"{_DATE}(([^\dZ+]|\+(?=\d\d:\d\d:|\d{{6}}))({_CLOCK}))?|{_CLOCK}", re.ASCII)


class _Duration(click.ParamType[float]):
    """Parses ``500ms``, ``5s``, ``1m30s``, or a plain number of seconds, into seconds."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, int | float):
            return float(value)
        for parse in (float, parse_duration_s):
            with suppress(ValueError):
                if (seconds := parse(str(value))) >= 0:  # false for nan too
                    return seconds
        raise click.BadParameter(f"{value!r} is not a duration like 5s, 500ms or 1m30s", ctx, param)


class _Time(click.ParamType[int]):
    """Parses like `parse_time`.  Unless the text has a date and a zone, it prints what it has chosen."""

    name = "time"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        text = str(value)
        name = param.opts[0] if param else "The time"
        try:
            time_ms = parse_time(text)
        except ValueError as error:
            raise click.UsageError(f"{name}: {error}", ctx) from None
        with suppress(ValueError):
            if datetime.fromisoformat(text).tzinfo:
                return time_ms
        if not (ctx and ctx.resilient_parsing):
            echo(f"{name} {text} means {_local_text(time_ms // 1000)}", err=True)
        return time_ms


class _Ttl(click.ParamType[int]):
    """Parses a duration of whole seconds, which is what leases have."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        seconds = DURATION.convert(value, param, ctx)
        if not 1 <= seconds < 1 << 63 or seconds % 1:
            self.fail(f"{value!r} is not a whole number of seconds, 1 or more", param, ctx)
        return int(seconds)


class _HexId(click.ParamType[int]):
    """Parses the hexadecimal ID of a member or lease, as commands print it."""

    name = "id"

    def __init__(self, bits: int) -> None:
        self._bits = bits

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            number = int(str(value), 16)
        except ValueError:
            self.fail(f"{value!r} is not a hexadecimal ID", param, ctx)
        if not 0 <= number < 1 << self._bits:
            self.fail(f"{value!r} does not fit in {self._bits} bits", param, ctx)
        return number


DURATION = _Duration()
HEX_ID = _HexId(64)
LEASE_ID = _HexId(63)
REVISION = click.IntRange(min=0)
TIME = _Time()
TTL = _Ttl()


def parse_time(text: str, now: datetime | None = None) -> int:
    """Return the milliseconds since 1970 of ``14:02``, ``10m``, ``10m ago`` or ``2026-12-24T14:02:00Z``.

    A time without a zone is local.  A time of day means the last time that the clock showed it.

    Raises:
        ValueError: ``text`` is not a time, or the local clock has skipped it or shown it twice.
    """
    try:
        moment = _moment(text.strip(), now or datetime.now(UTC))
        first_s, second_s = (moment.replace(fold=fold).timestamp() for fold in (0, 1))
        choices = " or ".join(map(_local_text, sorted((first_s, second_s))))  # also checks the year
    except (ValueError, OverflowError):
        raise ValueError(f"{text!r} is not a time like 14:02, 10m or 2026-12-24T14:02:00Z") from None
    if first_s != second_s:
        problem = "occurs twice" if first_s < second_s else "does not exist"
        raise ValueError(f"{text!r} is ambiguous: the clocks change, and it {problem}. Write {choices}")
    return round(first_s * 1000)


def _moment(text: str, now: datetime) -> datetime:
    if ago := _TIME_AGO.fullmatch(_UNIT_WORD.sub(lambda unit: unit[1][0], text)):
        return now - timedelta(days=int(ago["days"] or 0), seconds=parse_duration_s(ago["rest"] or "0"))
    text = re.sub(r" *UTC$", "Z", text.upper())
    text = re.sub(r"^(?=\d:)", "0", text)
    if not _TIME_FORMAT.fullmatch(text):
        raise ValueError(text)
    text = re.sub(r" (?=[Z+-])", "", text)
    if text[2:3] != ":":
        return datetime.fromisoformat(text)
    of_day = time.fromisoformat(text)
    today = datetime.combine(now.astimezone(of_day.tzinfo).date(), of_day)
    has_passed = any(today.replace(fold=fold).timestamp() <= now.timestamp() for fold in (0, 1))
    return today if has_passed else today - timedelta(days=1)


def _local_text(time_s: float) -> str:
    return datetime.fromtimestamp(time_s, UTC).astimezone().isoformat()


_WORD = re.compile(
    rf"""
      "(?:[^"\\]|\\.)*"     # double quotes: backslash escapes mean what they mean in Go
    | '[^']*'               # single quotes: nothing is special inside
    | [^{BLANKS}"'][^{BLANKS}]*  # a bare word, quotes inside it included
    """,
    re.VERBOSE,
)

_ESCAPE = re.compile(
    r"\\(?:x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U(00[0-9a-fA-F]{6})|([0-3][0-7]{2})|(.))", re.DOTALL
)
_SIMPLE_ESCAPES = {
    "a": "\a",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
    "\\": "\\",
    '"': '"',
    "'": "'",
}


def split_words(line: str) -> list[str]:
    """Split a command from standard input into words, and remove their quotes.

    Raises:
        ValueError: A quote is not closed, an escape is unknown, or it is unclear where a word ends.
    """
    return list(_words(line))


def _words(line: str) -> Iterator[str]:
    position = 0
    while position < len(line):
        if line[position] in BLANKS:
            position += 1
            continue
        match = _WORD.match(line, position)
        if match is None:
            raise ValueError(f"unclosed quote in {line.strip()!r}")
        position = match.end()
        word = match[0]
        # Refuse text directly after a closing quote, as in `"a"b`, and a word that is only Unicode
        # whitespace.  Either would be parsed as an extra argument.  `del` would take that argument as
        # RANGE_END, and delete a whole range.
        if line[position : position + 1].strip(BLANKS):
            raise ValueError(f"a space must follow the closing quote of {word} in {line!r}")
        if word.isspace():
            raise ValueError(f"{word!r} in {line!r} looks like a space; remove it, or put it in quotes")
        if word[0] == '"':
            yield unquote(word)
        elif word[0] == "'":
            yield word[1:-1]
        else:
            yield word


def unquote(literal: str) -> str:
    """Return the text of a double-quoted literal.  Bytes that are not UTF-8 become surrogates.

    Raises:
        ValueError: ``literal`` is not valid.
    """
    if len(literal) < 2 or literal[0] != '"' or literal[-1] != '"':
        raise ValueError(f"{literal!r} is not in double quotes")

    def replaced(match: re.Match[str]) -> str:
        byte_hex, short, long, octal, simple = match.groups()
        if byte_hex:
            return _byte(int(byte_hex, 16))
        if octal:
            return _byte(int(octal, 8))
        if short or long:
            return chr(int(short or long, 16))
        if simple in _SIMPLE_ESCAPES:
            return _SIMPLE_ESCAPES[simple]
        raise ValueError(f"unknown escape \\{simple} in {literal}")

    text = _ESCAPE.sub(replaced, literal[1:-1])
    # Several \x escapes may spell one UTF-8 character.
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape")


def _byte(number: int) -> str:
    return bytes([number]).decode("utf-8", "surrogateescape")
