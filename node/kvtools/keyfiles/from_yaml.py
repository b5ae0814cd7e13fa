"""Reads a YAML mapping from the parser's events, so that no scalar becomes a number or a boolean."""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

import yaml

from kvtools.keyfiles.entries import (
    MAX_DEPTH,
    YAML_END,
    YAML_START,
    BadFileError,
    Entry,
    Nulls,
    from_base64,
    from_string,
    nested_key,
    null_entries,
    to_string,
)
from kvtools.keyfiles.yaml_events import yaml_events

__all__ = ["read_yaml"]

_TAG: Final = "tag:yaml.org,2002:"
_TAGS: Final = {None, *(_TAG + name for name in ("str", "binary", "int", "float", "bool", "map", "seq"))}
#: The most nodes that aliases may expand to.  With nested aliases, a few lines can stand for billions of
#: values.
_MAX_ALIASED_NODES: Final = 200_000

#: A parsed value.  Each item of a mapping or list is paired with its line number.
Node: TypeAlias = "bytes | dict[bytes, tuple[int, Node]] | list[tuple[int, Node]] | None"


def read_yaml(
    pieces: Iterator[str],
    nulls: Nulls | None,
    on_name: Callable[[bytes], object],
    read_records: Callable[[Iterator[str]], Iterator[Entry]],
) -> Iterator[Entry]:
    """Yield the entries of a YAML file.  ``on_name`` gets each top-level key.

    ``read_records`` gets a list of records as JSON, so that both formats have the same rules.
    """
    events = yaml_events(_checked_for_truncation(pieces))
    has_mapping = False
    for event in events:
        if not isinstance(event, yaml.NodeEvent) or _is_empty_scalar(event):
            continue
        if has_mapping:
            raise BadFileError(_line(event), "a second document begins. Remove the --- before it")
        has_mapping = True
        composer = _Composer(events)
        if isinstance(event, yaml.SequenceStartEvent):
            yield from read_records(composer.records_as_json())
            continue
        if not isinstance(event, yaml.MappingStartEvent):
            raise BadFileError(_line(event), "expected lines like `key: value`")
        for key, line, node in composer.fields(depth=0):
            if key is None:
                raise BadFileError(line, "<< is supported only inside a nested mapping")
            on_name(key)
            yield from _entries(key, line, node, nulls)
    if not has_mapping:
        raise BadFileError(1, "the file has only comments. For no keys, write {}")


def _checked_for_truncation(pieces: Iterator[str]) -> Iterator[str]:
    """Yield the pieces unchanged.  Raise at the end if they are a truncated export."""
    window = "\n"
    lines = 0
    awaits_end_line = False
    for piece in pieces:
        window = window[-len(YAML_START) :] + piece
        lines = lines + piece.count("\n")
        start, end = (window.rfind("\n" + mark.rstrip()) for mark in (YAML_START, YAML_END))
        awaits_end_line = awaits_end_line if start == end else start > end
        yield piece
    if awaits_end_line:
        raise BadFileError(lines, f"this export is cut off: the line {YAML_END.rstrip()!r} is missing")


class _Composer:
    """Builds one top-level value at a time, so that a flat file may have any size."""

    def __init__(self, events: Iterator[Any]) -> None:
        self._events = events
        #: For each anchor, its node and the number of nodes that it expands to.
        self._anchors: dict[str, tuple[Node, int]] = {}
        self._nodes = self._aliased_nodes = 0

    def fields(self, depth: int) -> Iterator[tuple[bytes | None, int, Node]]:
        """Yield the fields up to the end of a mapping.  The name of a merge (<<) is None."""
        while not isinstance(event := next(self._events), yaml.MappingEndEvent):
            line = _line(event)
            name, node = self._node(event, depth, is_name=True), self._node(next(self._events), depth)
            if not isinstance(name, bytes):
                raise BadFileError(line, "a key must be text. Quote a value that begins with {{")
            is_merge = name == b"<<" and isinstance(node, dict | list) and not getattr(event, "style", "")
            yield None if is_merge else name, line, node

    def records_as_json(self) -> Iterator[str]:
        """Yield the rest of a list, with each record on the line that it has in the file."""
        line = 1
        separator = ""
        yield "["
        while not isinstance(event := next(self._events), yaml.SequenceEndEvent):
            node = self._node(event, 0)
            record = {}
            if not isinstance(node, dict):
                raise BadFileError(_line(event), "expected lines like `key: value`")
            for name, (at, value) in node.items():
                if isinstance(value, dict | list):
                    raise BadFileError(at, "the fields of a record can't be nested")
                record[to_string(name)] = None if value is None else to_string(value)
            yield separator + "\n" * (_line(event) - line) + json.dumps(record)
            line = _line(event)
            separator = ","
        yield "]"

    def _node(self, event: Any, depth: int, *, is_name: bool = False) -> Node:
        line = _line(event)
        nodes_before = self._nodes + self._aliased_nodes
        if isinstance(event, yaml.AliasEvent):
            return self._alias(str(event.anchor), line)
        if event.tag not in _TAGS:
            raise BadFileError(line, f"the tag {event.tag!r} is not supported. Quote text that begins with !")
        if depth > MAX_DEPTH:
            raise BadFileError(line, "the YAML is nested too deeply")
        self._nodes += 1
        node: Node = None
        if isinstance(event, yaml.MappingStartEvent):
            node = self._mapping(depth + 1)
        elif isinstance(event, yaml.SequenceStartEvent):
            node = []
            while not isinstance(item := next(self._events), yaml.SequenceEndEvent):
                node.append((_line(item), self._node(item, depth + 1)))
        elif not _is_empty_scalar(event) and (is_name or not _is_null(event)):
            node = (from_base64 if event.tag == _TAG + "binary" else from_string)(event.value, line)
        if event.anchor:
            self._anchors[event.anchor] = node, self._nodes + self._aliased_nodes - nodes_before
        return node

    def _alias(self, anchor: str, line: int) -> Node:
        if anchor not in self._anchors:
            raise BadFileError(line, f"no anchor &{anchor} ends before this. Quote text that begins with *")
        node, size = self._anchors[anchor]
        self._aliased_nodes += size
        if self._aliased_nodes > _MAX_ALIASED_NODES:
            raise BadFileError(
                line, f"the aliases stand for more than {_MAX_ALIASED_NODES:,} names and values"
            )
        return node

    def _mapping(self, depth: int) -> Node:
        own: dict[bytes, tuple[int, Node]] = {}
        merged = own.copy()
        for name, line, node in self.fields(depth):
            if name is None:
                for _, other in node if isinstance(node, list) else [(line, node)]:
                    if not isinstance(other, dict):
                        raise BadFileError(line, "<< needs a mapping, or a list of them")
                    merged = other | merged
            elif name in own:
                raise BadFileError(line, f"the key {to_string(name)!r} is already on line {own[name][0]}")
            else:
                own[name] = line, node
        return merged | own


def _entries(key: bytes, line: int, node: Node, nulls: Nulls | None, depth: int = 0) -> Iterator[Entry]:
    if isinstance(node, bytes):
        yield key, line, node
    elif node is None:
        problem = 'the value is missing or null. Quote a # or the word null, write "" for an empty value'
        yield from null_entries(key, line, nulls, problem)
    elif not node:
        yield key, line, b"{}" if isinstance(node, dict) else b"[]"
    elif depth > MAX_DEPTH:
        raise BadFileError(line, "the aliases are nested too deeply")
    else:
        parts = node if isinstance(node, dict) else {b"%d" % at: item for at, item in enumerate(node)}
        for name, part in parts.items():
            yield from _entries(nested_key(key, name, part[0]), *part, nulls, depth + 1)


def _is_empty_scalar(event: Any) -> bool:
    return isinstance(event, yaml.ScalarEvent) and not (event.value or event.style or event.tag)


def _is_null(event: Any) -> bool:
    return event.value in ("null", "Null", "NULL", "~") and not (event.style or event.tag)


def _line(event: Any) -> int:
    return int(event.start_mark.line) + 1
