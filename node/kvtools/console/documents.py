"""Reads and writes JSON and YAML so that every number and repeated name stays as it was written."""

import json
import re
from typing import Any, Final, NoReturn

import yaml

__all__ = ["as_json", "as_yaml", "exact_float", "indented", "parsed_json", "syntax_error"]

# Each level is indented further, so the text of a deeper value would grow quadratically.
_MAX_DEPTH: Final = 100
_JSON_TOKEN: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[][{},:]|[^][{},:\s]+')
_LIKE_NUMBER: Final = re.compile(r"[-+]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?")


class _Number(str):
    """A number as it was written.  A float would turn 1.10 into 1.1."""

    __slots__ = ()


class _Repeated(str):
    """A name that occurs again later in its object.  It equals only itself, so a dict keeps both."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return self is other

    def __hash__(self) -> int:
        return id(self)


class _Dumper(yaml.SafeDumper):
    def represent_str(self, data: str) -> yaml.ScalarNode:
        """Write multi-line strings as blocks, as kubectl does.

        Quote strings such as 1e3, which PyYAML would leave looking like numbers.
        """
        style = "|" if "\n" in data else "'" if _LIKE_NUMBER.fullmatch(data) else None
        return self.represent_scalar("tag:yaml.org,2002:str", str(data), style=style)

    def represent_number(self, data: _Number) -> yaml.ScalarNode:
        tag = self.resolve(yaml.ScalarNode, data, (True, False))  # type: ignore[no-untyped-call]  # its stubs
        return self.represent_scalar(tag, str(data))


_Dumper.add_representer(str, _Dumper.represent_str)
_Dumper.add_representer(_Repeated, _Dumper.represent_str)
_Dumper.add_representer(_Number, _Dumper.represent_number)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    last = {name: at for at, (name, _) in enumerate(pairs)}
    return {name if last[name] == at else _Repeated(name): part for at, (name, part) in enumerate(pairs)}


def exact_float(text: str) -> float | str:
    """Return a float if it round-trips to the same text.  Otherwise keep the number as written."""
    return float(text) if repr(float(text)) == text and "e" not in text else _Number(text)


def parsed_json(text: str | None) -> Any:
    """Return the object or array in ``text``; None if it has none."""
    if text is None or not text.lstrip().startswith(("{", "[")):
        return None
    try:
        data = json.loads(
            text, parse_int=_Number, parse_float=_Number, parse_constant=_Number, object_pairs_hook=_object
        )
    except (ValueError, RecursionError):
        return None
    level = [data]
    for _ in range(_MAX_DEPTH):
        inner = (node.values() if isinstance(node, dict) else node for node in level)
        level = [item for items in inner for item in items if isinstance(item, dict | list)]
    return None if level else data


def as_yaml(data: Any, *, is_sorted: bool) -> str:
    return yaml.dump(data, Dumper=_Dumper, allow_unicode=True, sort_keys=is_sorted, width=1 << 30)


def as_json(data: Any) -> str:
    if isinstance(data, dict):
        return "{" + ",".join(f"{as_json(str(name))}:{as_json(part)}" for name, part in data.items()) + "}"
    if isinstance(data, list):
        return "[" + ",".join(map(as_json, data)) + "]"
    return data if isinstance(data, _Number) else json.dumps(data, ensure_ascii=False)


def indented(text: str) -> str:
    """Indent valid JSON."""
    parts = []
    depth = 0
    for token in _JSON_TOKEN.findall(text):
        if token in ("{", "[", ","):
            depth += token != ","
            parts.append(f"{token}\n{'  ' * depth}")
        elif token in ("}", "]"):
            depth -= 1
            parts.append(f"\n{'  ' * depth}{token}")
        else:
            parts.append(": " if token == ":" else token)
    return "".join(parts)


def syntax_error(text: str, language: str) -> str:
    """Return the first syntax error in JSON or YAML; "" if there is none, or for another language."""
    try:
        if language == "json":
            _check_json(text.removeprefix("\ufeff"))
        elif language == "yaml":
            _check_yaml(text)
    except json.JSONDecodeError as error:
        return f"Line {error.lineno}, column {error.colno}: {error.msg.removesuffix(' at')}"
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        return f"Line {mark.line + 1}, column {mark.column + 1}: {error.problem}" if mark else str(error)
    except (yaml.YAMLError, ValueError) as error:
        return str(error).partition("\n")[0]
    except RecursionError:
        return "It is nested too deeply to check"
    return ""


def _check_json(text: str) -> None:
    def refuse(constant: str) -> NoReturn:
        found = next(token for token in _JSON_TOKEN.finditer(text) if token[0].startswith(constant))
        raise json.JSONDecodeError(f"JSON has no {constant}", text, found.start())

    json.loads(text, parse_int=str, parse_constant=refuse)


def _check_yaml(text: str) -> None:
    """Check only the parser's events, so that unknown tags pass and no alias is expanded."""
    anchors = set()
    depth = 0
    for event in yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        if isinstance(event, yaml.AliasEvent) and event.anchor not in anchors:
            mark: Any = event.start_mark
            raise yaml.MarkedYAMLError(problem=f"there is no anchor &{event.anchor}", problem_mark=mark)
        anchors.add(getattr(event, "anchor", None))
        depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
        if depth > _MAX_DEPTH:
            raise RecursionError
