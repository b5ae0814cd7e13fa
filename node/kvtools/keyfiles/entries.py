"""What the formats share: a file's entries, its errors, and how a string stands for bytes."""

from base64 import b64decode, b64encode
from bisect import bisect_left
from collections.abc import Sequence
from typing import AnyStr, Final, Literal

__all__ = [
    "BINARY",
    "MAX_DEPTH",
    "YAML_END",
    "YAML_START",
    "BadFileError",
    "Encoding",
    "Entry",
    "Format",
    "Nulls",
    "common_prefix",
    "from_base64",
    "from_string",
    "joined",
    "nested_key",
    "null_entries",
    "to_string",
]

Format = Literal["json", "yaml"]
#: The encoding of the values in a list of records.
Encoding = Literal["text", "base64"]
#: What becomes of a key that has no value.
Nulls = Literal["empty", "skip", "text"]
#: A key, the number of its line, and its value.
Entry = tuple[bytes, int, bytes]

#: The deepest nesting of values, well below Python's recursion limit.
MAX_DEPTH: Final = 100
#: Marks base64 data.  In YAML it is a tag; in JSON, the start of a string.
BINARY: Final = "!!binary "
#: The first and last line of a YAML export.  Without them, a truncated file would be valid, and `import
#: --prune` would delete the missing keys.
YAML_START: Final = '# kvctl export, complete only with the line "# end"\n'
YAML_END: Final = "# end\n"


class BadFileError(Exception):
    """A file can't be imported as it is."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line


def joined(parent: bytes, name: bytes) -> bytes:
    """Return the key of a nested value, with one slash between the parts."""
    return parent.removesuffix(b"/") + b"/" + name.removeprefix(b"/")


def nested_key(parent: bytes, name: bytes, line: int) -> bytes:
    """Like `joined`, but refuse to drop a slash from a name.  An export doubles such a slash."""
    if name.startswith(b"/") and not name.startswith(b"//"):
        raise BadFileError(
            line, f"the nested name {to_string(name)!r} would lose its slash. Remove it, or write two"
        )
    return joined(parent, name)


def null_entries(key: bytes, line: int, nulls: Nulls | None, problem: str) -> list[Entry]:
    if nulls is None:
        raise BadFileError(line, f"{problem}, or add --nulls empty, skip or text")
    return [] if nulls == "skip" else [(key, line, b"null" if nulls == "text" else b"")]


def to_string(data: bytes) -> str:
    try:
        if not (text := data.decode()).startswith(BINARY) and "\0" not in text:
            return text
    except UnicodeDecodeError:
        pass
    return BINARY + b64encode(data).decode()


def from_string(text: str, line: int) -> bytes:
    if text.startswith(BINARY):
        return from_base64(text.removeprefix(BINARY), line)
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise BadFileError(line, "a \\u escape is only half of a surrogate pair") from None


def from_base64(text: str, line: int, advice: str = "") -> bytes:
    try:
        return b64decode("".join(text.split()), validate=True)
    except ValueError as error:
        raise BadFileError(line, f"invalid base64 ({error}){advice}") from None


def common_prefix(texts: Sequence[AnyStr]) -> AnyStr:
    """Return what all texts begin with.  Python 3.15 deprecates ``os.path.commonprefix``."""
    first, last = min(texts), max(texts)
    return first[: bisect_left(range(len(first)), True, key=lambda end: first[: end + 1] != last[: end + 1])]
