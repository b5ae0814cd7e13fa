"""Reports JSON syntax errors with the messages of Go's ``encoding/json``, as etcd's gateway does.

This is slower than ``reader``, so it is used only for input that is invalid or incomplete.
"""

from __future__ import annotations

import re
from typing import Final

__all__ = ["UNEXPECTED_END", "syntax_error"]

UNEXPECTED_END: Final = "unexpected EOF"

_DIGITS: Final = "0123456789"
#: Valid text that is skipped in one step.
_SPACES: Final = re.compile(r"[ \t\r\n]*+")
_MORE_DIGITS: Final = re.compile(r"[0-9]*+")
#: Without ``|(?!)``, Python 3.11.2 also skips the start of a wrong escape.
_STRING_CONTENT: Final = re.compile(r'(?:[^"\\\x00-\x1f]++|\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})|(?!))*+')
_HEX: Final = "0123456789abcdefABCDEF"


class _SyntaxError(Exception):
    """Ends the search; the argument is the complete error text."""


def syntax_error(text: str, position: int = 0) -> str | None:
    """Return what is wrong with the JSON value at ``position``, or None if it is well-formed.

    What follows the value does not matter.
    """
    try:
        _Scanner(text, position).value()
    except _SyntaxError as error:
        return str(error)
    return None


class _Scanner:
    def __init__(self, text: str, position: int) -> None:
        self._text = text
        self._position = position

    def value(self) -> None:
        """Read one value, without recursion, so that its depth doesn't matter."""
        open_brackets: list[str] = []
        self._begin_value(open_brackets)
        while open_brackets:
            if open_brackets[-1] == "{":
                self._continue_object(open_brackets)
            else:
                self._continue_array(open_brackets)

    def _begin_value(self, open_brackets: list[str]) -> None:
        """Read up to the end of the first scalar or empty container, noting the brackets opened before it."""
        while True:
            char = self._next_token()
            if char == "{":
                char = self._next_token()
                if char == "}":
                    return
                self._key(char)
                open_brackets.append("{")
            elif char == "[":
                if self._peek_token() == "]":
                    self._position += 1
                    return
                open_brackets.append("[")
            else:
                self._scalar(char)
                return

    def _continue_object(self, open_brackets: list[str]) -> None:
        char = self._next_token()
        if char == "}":
            open_brackets.pop()
        elif char == ",":
            self._key(self._next_token())
            self._begin_value(open_brackets)
        else:
            raise self._invalid_character(char, "after object key:value pair")

    def _continue_array(self, open_brackets: list[str]) -> None:
        char = self._next_token()
        if char == "]":
            open_brackets.pop()
        elif char == ",":
            self._begin_value(open_brackets)
        else:
            raise self._invalid_character(char, "after array element")

    def _key(self, char: str) -> None:
        if char != '"':
            raise self._invalid_character(char, "looking for beginning of object key string")
        self._string()
        char = self._next_token()
        if char != ":":
            raise self._invalid_character(char, "after object key")

    def _scalar(self, char: str) -> None:
        if char == '"':
            self._string()
        elif char == "-" or char in _DIGITS:
            self._number(char)
        elif char in "tfn":
            for expected in {"t": "true", "f": "false", "n": "null"}[char][1:]:
                found = self._next()
                if found != expected:
                    word = {"t": "true", "f": "false", "n": "null"}[char]
                    raise self._invalid_character(found, f"in literal {word} (expecting {_quoted(expected)})")
        else:
            raise self._invalid_character(char, "looking for beginning of value")

    def _string(self) -> None:
        self._skip(_STRING_CONTENT)
        while (char := self._next()) != '"':
            if char == "\\":
                char = self._next()
                if char == "u":
                    for _ in range(4):
                        char = self._next()
                        if char not in _HEX:
                            raise self._invalid_character(char, "in \\u hexadecimal character escape")
                elif char not in 'bfnrt\\/"':
                    raise self._invalid_character(char, "in string escape code")
            elif char < " ":
                raise self._invalid_character(char, "in string literal")

    def _number(self, char: str) -> None:
        if char == "-":
            char = self._next()
            if char not in _DIGITS:
                raise self._invalid_character(char, "in numeric literal")
        if char != "0":
            self._digits()
        if self._peek() == ".":
            self._position += 1
            char = self._next()
            if char not in _DIGITS:
                raise self._invalid_character(char, "after decimal point in numeric literal")
            self._digits()
        if self._peek() in ("e", "E"):
            self._position += 1
            char = self._next()
            if char in "+-":
                char = self._next()
            if char not in _DIGITS:
                raise self._invalid_character(char, "in exponent of numeric literal")
            self._digits()

    def _digits(self) -> None:
        self._skip(_MORE_DIGITS)

    def _skip(self, pattern: re.Pattern[str]) -> None:
        match = pattern.match(self._text, self._position)
        assert match is not None, "the patterns also match an empty text"
        self._position = match.end()

    def _peek(self) -> str:
        return self._text[self._position : self._position + 1]

    def _next(self) -> str:
        char = self._peek()
        if not char:
            raise _SyntaxError(UNEXPECTED_END)
        self._position += 1
        return char

    def _peek_token(self) -> str:
        self._skip(_SPACES)
        return self._peek()

    def _next_token(self) -> str:
        self._peek_token()
        return self._next()

    def _invalid_character(self, char: str, context: str) -> _SyntaxError:
        return _SyntaxError(f"invalid character {_quoted(char)} {context}")


def _quoted(char: str) -> str:
    """Return a character as Go prints it."""
    if char == "'":
        return r"'\''"
    if char == '"':
        return "'\"'"
    # Go reads bytes: for a non-ASCII character it prints the first byte, as the character with that number.
    char = chr(char.encode("utf-8", "surrogateescape")[0])
    if char.isprintable():
        return f"'{char}'" if char != "\\" else r"'\\'"
    return (
        "'" + _ESCAPES.get(char, f"\\x{ord(char):02x}" if ord(char) < 0x80 else f"\\u{ord(char):04x}") + "'"
    )


_ESCAPES: Final = {
    "\a": r"\a",
    "\b": r"\b",
    "\f": r"\f",
    "\n": r"\n",
    "\r": r"\r",
    "\t": r"\t",
    "\v": r"\v",
}
