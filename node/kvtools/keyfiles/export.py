"""Writes the keys of a prefix as one mapping.  The same keys and values always give the same file."""

import re
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from json.encoder import encode_basestring
from typing import Final

from kvclient._base.receipt_keys import is_hidden_receipt
from kvclient._services.client import Client
from kvclient.keys import prefix as prefix_range
from kvnode.pb.kv_pb2 import KeyValue

from kvtools.backup.rollback.sources import read_prefix
from kvtools.keyfiles.entries import BINARY, YAML_END, YAML_START, Format, to_string
from kvtools.keyfiles.nesting import Tree, nest

__all__ = ["Encoder", "NestingEncoder", "begins_like_export", "export_keys", "present_revision"]

#: JSON allows these in a string, but YAML doesn't, or editors hide or replace them.
_INVISIBLE: Final = re.compile(r"[\x7f-\xa0\u200b\u2028-\u202e\u2066-\u2069\ufeff\ufffe\uffff]")
#: Strings that need no quotes, because every YAML parser reads them as strings.
_PLAIN: Final = re.compile(r"(?!(?:y|n|yes|no|on|off|true|false|null)$)[a-z/][\w./-]*", re.I | re.ASCII)
#: Text that can't be a YAML block: editors would trim it, or it would need an indentation indicator.
_UNFIT_FOR_BLOCK: Final = re.compile(r"\A\s| $|\n\n\Z", re.MULTILINE)
#: YAML parsers look only 1024 bytes ahead for a key's colon, and a character has up to four.
_SIMPLE_KEY_CHARACTERS: Final = 250
#: Matches the start of a JSON export.  A byte order mark may come first, and the last line may be cut.
#: Without ``|(?!)``, Python 3.11.2 doesn't go back to the start of that line.
_JSON_EXPORT: Final = re.compile(rb'[\x80-\xff]*\{\n(?:  ".*",?\n|(?!))*+(?:\}\n*|  ".*| *)')
_PLAIN_JSON_KEY: Final = re.compile(rb'\n  "([\w./:-]+)": ')
#: Values that a nested file writes without quotes, because formatters leave them unchanged.
_LITERAL: Final = re.compile(rb"true|false|\{\}|\[\]|0|-?[1-9]\d{0,14}|-?(0|[1-9]\d{0,8})\.\d{0,3}[1-9]")


async def export_keys(
    client: Client,
    prefix: bytes,
    file_format: Format,
    *,
    revision: int = 0,
    on_progress: Callable[[int], None] | None = None,
    includes: Callable[[KeyValue], bool] | None = None,
    is_nested: bool = False,
) -> AsyncGenerator[bytes, None]:
    """Yield the file in pieces.  If the cluster refuses the read, this raises before the first one.

    Args:
        revision: 0 means the present one.
        on_progress: Called with the number of keys so far.
        includes: A filter for the keys.  Receipts (the bookkeeping keys of the client's ``update``) are left
            out, unless the prefix names them.
        is_nested: Leave out the prefix, and nest the rest.  This keeps all keys in memory.
    """
    encoder = NestingEncoder(file_format, prefix) if is_nested else Encoder(file_format)
    revision = revision or await present_revision(client, prefix)
    async with aclosing(read_prefix(client, prefix, revision)) as pages:
        async for page in pages:
            pairs = (pair for pair in page.kvs if not (pair.lease and is_hidden_receipt(pair.key, prefix)))
            yield encoder.encode(filter(includes, pairs) if includes else pairs)
            if on_progress:
                on_progress(encoder.count)
    yield encoder.end()


async def present_revision(client: Client, prefix: bytes) -> int:
    return (await client.range(prefix_range(prefix).key, count_only=True)).header.revision


class Encoder:
    """Turns pairs into the pieces of one file."""

    def __init__(self, file_format: Format) -> None:
        self._is_json = file_format == "json"
        self.count = 0

    def encode(self, pairs: Iterable[KeyValue]) -> bytes:
        entry = _json_entry if self._is_json else _yaml_entry
        entries = [entry(to_string(pair.key), to_string(pair.value)) for pair in pairs]
        if entries and not self.count:
            entries[0] = "{" + entries[0].removeprefix(",") if self._is_json else YAML_START + entries[0]
        self.count += len(entries)
        return "".join(entries).encode()

    def end(self) -> bytes:
        if not self.count:
            return b"{}\n"
        return b"\n}\n" if self._is_json else YAML_END.encode()


class NestingEncoder(Encoder):
    """Writes a nested file.

    It buffers all pairs, because only a folder's last key shows whether the folder is a list.
    """

    def __init__(self, file_format: Format, prefix: bytes) -> None:
        super().__init__(file_format)
        self._prefix = prefix
        self._values: dict[bytes, bytes] = {}

    def encode(self, pairs: Iterable[KeyValue]) -> bytes:
        self._values |= {pair.key.removeprefix(self._prefix): pair.value for pair in pairs}
        self.count = len(self._values)
        return b""

    def end(self) -> bytes:
        if not (tree := nest(self._values, has_parent=bool(self._prefix))):
            return super().end()
        if not self._is_json:
            return (YAML_START + _yaml_tree(tree) + YAML_END).encode()
        # An import would take a list in the top-level field kvs for the records of `etcdctl get -w json`.
        return _json_tree(tree).replace('\n  "kvs": []', '\n  "kvs": "[]"').encode() + b"\n"


def begins_like_export(start: bytes) -> bool:
    """Whether a file begins like an export.  YAML has a comment; JSON is known by its layout and order."""
    text = start.replace(b"\0", b"")  # so that UTF-16 and UTF-32 match too
    keys = _PLAIN_JSON_KEY.findall(text)
    is_json_export = bool(_JSON_EXPORT.fullmatch(text.replace(b"\r", b""))) and keys == sorted(keys)
    return YAML_START.strip().encode() in text or is_json_export


def _json_tree(tree: Tree) -> str:
    if isinstance(tree, bytes):
        return tree.decode() if _LITERAL.fullmatch(tree) else _quoted(to_string(tree))
    if isinstance(tree, list):
        return "[\n" + _indented(",\n".join(map(_json_tree, tree))) + "\n]"
    fields = (f"{_quoted(to_string(name))}: {_json_tree(part)}" for name, part in tree.items())
    return "{\n" + _indented(",\n".join(fields)) + "\n}"


def _yaml_tree(tree: Tree) -> str:
    if isinstance(tree, bytes):
        return f"{tree.decode()}\n" if _LITERAL.fullmatch(tree) else _yaml_value(to_string(tree))
    if isinstance(tree, list):
        return "".join("- " + _indented(_yaml_tree(part))[2:] for part in tree)
    return "".join(
        _yaml_name(to_string(name))
        + (f": {_yaml_tree(part)}" if isinstance(part, bytes) else f":\n{_indented(_yaml_tree(part))}")
        for name, part in tree.items()
    )


def _indented(text: str) -> str:
    return re.sub(r"(?m)^(?=.)", "  ", text)


def _json_entry(key: str, value: str) -> str:
    return f",\n  {_quoted(key)}: {_quoted(value)}"


def _yaml_entry(key: str, value: str) -> str:
    return f"{_yaml_name(key)}: {_yaml_value(value)}"


def _yaml_name(key: str) -> str:
    name = _scalar(key)
    return f"? {name}\n" if len(name) > _SIMPLE_KEY_CHARACTERS else name


def _yaml_value(value: str) -> str:
    if "\n" in value and value.replace("\n", "").isprintable() and not _UNFIT_FOR_BLOCK.search(value):
        block = "".join(f"  {line}\n" if line else "\n" for line in value.splitlines())
        return f"|\n{block}" if value.endswith("\n") else f"|-\n{block}"
    return f"{_scalar(value)}\n"


def _scalar(text: str) -> str:
    if text.startswith(BINARY) or _PLAIN.fullmatch(text):
        return text
    if ('"' in text or "\\" in text) and text.isprintable():  # such as JSON, which escapes would obscure
        return "'" + text.replace("'", "''") + "'"
    return _quoted(text)


def _quoted(text: str) -> str:
    return _INVISIBLE.sub(lambda found: f"\\u{ord(found[0]):04x}", encode_basestring(text))
