"""Shapes the keys of settings for a pydantic model.

Keys are only text in folders.  The model's fields decide what they mean: which folder is a list, which key
has no field, and which default fills the rest of a nested model.  This reads the fields from the model's
core schema, which has the same form for models, dataclasses and typed dicts.  It makes only the input: every
value of the settings is the result of the model's own validation.

An import drops a file's types.  So where a field takes two values that give the same keys, they are refused.
"""

import json
import re
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, Final, NamedTuple, TypeAlias

from kvclient._recipes.model_defaults import MISSING, Field, arguments_of, copied, sources_of

__all__ = ["Folder", "Note", "Shaper", "numbered"]

Folder: TypeAlias = dict[str, Any]
_Schema: TypeAlias = Mapping[str, Any]

_ANY: Final[_Schema] = {"type": "any"}
_LISTS: Final = ("list", "tuple", "set", "frozenset", "deque", "generator")
_DICTS: Final = ("dict", "ordered-dict", "counter", "frozendict")
_CLASSES: Final = ("model", "dataclass", "typed-dict")
#: Validators that get the input before the schema does, so they may read any name.
_EARLY_VALIDATORS: Final = {"function-before", "function-wrap"}
#: The schemas that only wrap another, and their entry for it.
_WRAPPERS: Final = {
    **dict.fromkeys(("definitions", "default", "nullable", "custom-error", "function-after"), "schema"),
    **dict.fromkeys(_EARLY_VALIDATORS, "schema"),
    "json-or-python": "json_schema",  # The other one is often code, which can't be read.
    "lax-or-strict": "lax_schema",
}
#: Text that JSON or YAML also writes for a null, a boolean, an empty list or mapping, a number or a date.
_MAY_BE_NO_TEXT: Final = re.compile(
    r"null|true|false|yes|no|on|off|\[\]|\{\}|[-+]?(0[xob][\da-f_]+|\.?(inf|infinity|nan))"
    r"|[-+]?(\d[\d_]*(:\d+)*(\.[\d_]*)?|\.\d+)(e[-+]?\d+)?|\d{4}-\d\d?-\d\d?([t ]+\d\d?:.*)?",
    re.IGNORECASE,
)
_TEXTS: Final = ("str", "literal")
_AMBIGUOUS: Final = "its field's type doesn't say what this means: declare one type, or Json[...] for a key"
_SLASH: Final = "no field reads this folder, so it may be an item whose name has a slash"
_UNKNOWN_SCHEMA: Final = "with this version of pydantic, this folder can't be read"
_CONVERTED_DEFAULT: Final = "this key is needed, because validation would change or refuse its default"


class Note(NamedTuple):
    """What was found about a key or a folder."""

    name: str = ""
    #: Why no right input exists.
    problem: str = ""
    #: No field reads it.  Every other note is a reason to expect a refusal.
    is_ignored: bool = False


class _Place(NamedTuple):
    """A key or a folder, and what its field would get without it."""

    #: With a slash after each part.
    path: str
    value: Any
    notes: list[Note]
    default: object = None
    #: What each of the model's other sources has here.
    environment: Sequence[Any] = ()
    #: The field that tells the types of a union apart.
    tag: object = None
    is_read_early: bool = False
    is_in_dict: bool = False

    def inner(self, name: str) -> "_Place":
        outer = _found(self.environment, [name])
        return _Place(f"{self.path}{name}/", self.value[name], self.notes, environment=outer)


class Shaper:
    """Makes the input of one model."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._definitions: dict[str, _Schema] = {}
        #: Recent classes and defaults with their arguments.  A default is examined once, not at each edit.
        self._known: deque[tuple[object, dict[str, bool]]] = deque(maxlen=100)

    def shape(self, keys: Folder) -> tuple[Any, list[Note]]:
        # The schema is pydantic's own, and may change.  Plain keys don't need it.
        with suppress(AttributeError, LookupError, TypeError):
            top = _Place("", keys, [])
            return self._shape(self._model.__pydantic_core_schema__, top), top.notes
        return keys, [Note(name, _UNKNOWN_SCHEMA) for name, inner in keys.items() if isinstance(inner, dict)]

    def _shape(self, whole: _Schema, place: _Place) -> Any:
        wrappers, schema = self._unwrap(whole)
        kind, value = schema["type"], place.value
        if value in ("null", "~") and "nullable" in wrappers:
            if self._refuses(whole, value):
                return None
            if value == "null":
                place.notes.append(Note(place.path[:-1], "this may be None or text: for None, use a default"))
                return value
        place = place._replace(is_read_early=place.is_read_early or bool(wrappers & _EARLY_VALIDATORS))
        if kind in ("union", "tagged-union"):
            return self._union(schema, place)
        if schema.get("root_model"):
            return self._shape(schema["schema"], place._replace(default=getattr(place.default, "root", None)))
        if kind in _CLASSES + _DICTS + _LISTS:
            folder = {} if value == ("[]" if kind in _LISTS else "{}") else value
            if isinstance(folder, str) or (kind in _LISTS and len(numbered(folder)) < len(folder)):
                place.notes.append(Note())
                return value
            place = place._replace(value=folder)
            if kind in _DICTS:
                values = schema.get("values_schema", _ANY)
                return {
                    key: self._shape(values, place.inner(key)._replace(is_in_dict=True)) for key in folder
                }
            return self._list(schema, place) if kind in _LISTS else self._class(schema, place)
        is_plain_text = isinstance(value, str) and not _MAY_BE_NO_TEXT.fullmatch(value)
        if kind == "any" and place.path and not (is_plain_text or place.is_read_early):
            place.notes.append(Note(place.path[:-1], _AMBIGUOUS))
        if isinstance(value, str):
            return _choice(schema, value, place.notes) if kind in ("literal", "enum") else value
        if kind == "json":  # The field wants one key, but an import has made a folder.
            return json.dumps(self._shape(schema.get("schema", _ANY), place))
        if not place.path:
            raise LookupError(kind)
        if kind not in ("any", "function-plain"):
            would_lose_default = getattr(place.default, "model_fields_set", None)
            place.notes.append(Note(place.path[:-1], _UNKNOWN_SCHEMA if would_lose_default else ""))
        return value

    def _unwrap(self, schema: _Schema) -> tuple[set[str], _Schema]:
        """Return the types of a schema's wrappers, and what they wrap."""
        wrappers = set()
        while (kind := schema["type"]) in _WRAPPERS or kind == "definition-ref":
            wrappers.add(kind)
            self._definitions.update({each["ref"]: each for each in schema.get("definitions", ())})
            if kind == "definition-ref":
                schema = self._definitions.get(schema["schema_ref"], _ANY)
            else:
                schema = schema[_WRAPPERS[kind]]
        return wrappers, schema

    def _refuses(self, schema: _Schema, text: str) -> bool:
        whole = {"type": "definitions", "schema": schema, "definitions": list(self._definitions.values())}
        try:
            import_module("pydantic_core").SchemaValidator(whole).validate_python(text)
        except ValueError:
            return True
        except Exception:  # A validator needs the other fields, so ask what it wraps.
            return schema["type"] in _WRAPPERS and self._refuses(schema[_WRAPPERS[schema["type"]]], text)
        return False

    def _union(self, schema: _Schema, place: _Place) -> Any:
        def ranked(choice: _Schema) -> tuple[tuple[int, ...], Any, list[Note]]:
            own = place._replace(notes=[], tag=tag[0][0] if isinstance(tag, list) else tag)
            value = self._shape(choice, own)
            ignored = sum(note.is_ignored for note in own.notes)
            is_default_type = self._unwrap(choice)[1].get("cls") is type(place.default)
            # A type that takes "[]" or "{}" comes before one that only passes it on.
            form = 0 if isinstance(value, dict) else 1 if isinstance(value, list) else 2
            return (len(own.notes) - ignored, ignored, not is_default_type, form), value, own.notes

        choices, tag = schema["choices"], schema.get("discriminator")
        labelled = choices.values() if isinstance(choices, Mapping) else choices
        schemas = [each[0] if isinstance(each, tuple) else each for each in labelled]
        results = list(map(ranked, schemas))
        rank, value, notes = min(results, key=lambda result: result[0])
        place.notes.extend(notes)
        if not rank[0] and (isinstance(place.value, dict) or _MAY_BE_NO_TEXT.fullmatch(place.value)):
            forms = {
                "text" if type(own) is str and self._unwrap(each)[1]["type"] in _TEXTS else type(own)
                for each, (own_rank, own, _) in zip(schemas, results, strict=True)
                if own_rank[:2] == rank[:2] and not (isinstance(own, str) and self._refuses(each, own))
            }
            if forms >= {dict, list} or (isinstance(place.value, str) and forms > {"text"}):
                place.notes.append(Note(place.path[:-1], _AMBIGUOUS))
        return value

    def _list(self, schema: _Schema, place: _Place) -> list[Any]:
        items = schema.get("items_schema") or _ANY
        schemas = items if isinstance(items, list) else [items]  # A tuple has one for each position.
        values = []
        for index, name in enumerate(numbered(place.value)):
            if len(schemas) > 1 and name != str(index):
                place.notes.append(Note(f"{place.path}{index}", "this item is missing"))
                break
            values.append(self._shape(schemas[min(index, len(schemas) - 1)], place.inner(name)))
        return values

    def _class(self, schema: _Schema, place: _Place) -> Folder:
        folder, default, environment = place.value, place.default, place.environment
        wrappers, body = self._unwrap(schema if schema["type"] == "typed-dict" else schema["schema"])
        if not isinstance(default, Mapping) and (body is schema or not isinstance(default, schema["cls"])):
            default = None
        sources = sources_of(schema.get("cls"))
        if place.path or any(isinstance(inner, dict) for inner in folder.values()):
            environment = [*environment, *(source() for source in sources)]
        config, infos = schema.get("config", {}), body["fields"]
        named = infos.items() if isinstance(infos, Mapping) else [(each["name"], each) for each in infos]
        fields = {
            name: Field(name, info, self._unwrap(info["schema"])[1], _input_paths(name, info, config))
            for name, info in named
            if info.get("init") is not False
        }
        arguments = self._arguments(schema.get("cls"), default, fields)
        values = self._filled(fields, arguments, place._replace(default=default, environment=environment))
        extra = body.get("extra_behavior") or config.get("extra_fields_behavior", "ignore")
        if extra == "allow":
            for key, value in (getattr(default, "model_extra", None) or {}).items():
                if not _found(environment, [key]):
                    values.setdefault(key, copied(value))
        if extra == "forbid" or not (place.is_read_early or wrappers & _EARLY_VALIDATORS):
            for name in sorted(folder.keys() - {path[0] for each in fields.values() for path in each.paths}):
                if extra == "allow":
                    values[name] = self._shape(body.get("extras_schema", _ANY), place.inner(name))
                elif place.is_in_dict and (isinstance(folder[name], dict) or folder[name] == "{}"):
                    place.notes.append(Note(place.path + name, _SLASH))
                else:
                    place.notes.append(Note(place.path + name, is_ignored=extra != "forbid"))
        return values

    def _arguments(self, cls: Any, default: Any, fields: dict[str, Field]) -> dict[str, bool]:
        if default is None or isinstance(default, Mapping):
            return dict.fromkeys(fields, True)
        for known, arguments in self._known:
            with suppress(Exception):  # Its values can't be compared.
                if known == (cls, default):
                    return arguments
        self._known.appendleft(((cls, default), arguments_of(cls, default, fields)))
        return self._known[0][1]

    def _filled(self, fields: dict[str, Field], arguments: dict[str, bool], place: _Place) -> Folder:
        """Give each field its key, or else the default's value, unless the environment has one."""
        values = dict(place.value)
        for each in fields.values():
            names = [path[0] for path in each.paths]
            outer = _found(place.environment, names)
            key = next((key for key in names if key in place.value), None)
            is_tag = each.name == place.tag or len(each.inner.get("expected", ())) == 1
            inherited = each.value_in(place.default)
            if key is not None:
                if [key] not in each.paths:
                    continue  # The field's alias is a path into that folder.
                if inherited is MISSING and (isinstance(values[key], dict) or values[key] == "{}"):
                    inherited = each.own_default()
                at = place.inner(key)._replace(default=inherited, environment=outer)
                values[key] = self._shape(each.info["schema"], at)
                if outer and names[0] != key:  # pydantic takes the first alias, whatever its source.
                    each.put(values, values.pop(key))
            elif outer:
                if is_tag:
                    _choice(each.inner, str(outer[0]), place.notes)
            elif inherited is not MISSING and (each.name in arguments or is_tag):
                each.put(values, each.input_from(place.default))
                if not arguments.get(each.name, True):
                    place.notes.append(Note(place.path + names[0], _CONVERTED_DEFAULT))
            elif each.info["schema"]["type"] != "default" and each.info.get("required", True):
                place.notes.append(Note())
        return values


def numbered(folder: Folder) -> list[str]:
    """Return the names that are a list's items, in order.  A deleted item leaves a gap."""
    names = (name for name in folder if name.isascii() and name.isdigit() and (name == "0" or name[0] != "0"))
    return sorted(names, key=lambda name: (len(name), name))


def _found(sources: Sequence[Any], names: list[str]) -> list[Any]:
    """Return what the sources have under one of these names.  Variables ignore case."""
    wanted = {name.lower() for name in names}
    items = (item for source in sources if isinstance(source, Mapping) for item in source.items())
    return [value for name, value in items if str(name).lower() in wanted]


def _choice(schema: _Schema, text: str, notes: list[Note]) -> object:
    """Return the value of a Literal or an Enum that ``text`` spells.  pydantic doesn't convert it."""
    values = [getattr(each, "value", each) for each in schema.get("expected") or schema.get("members", ())]
    if text in values:
        return text
    for value in values:
        if isinstance(value, int | float) and json.dumps(value) == text:
            # An IntEnum takes the text.  In a union, it may be meant for another type.
            return text if schema.get("sub_type") else value
    notes.append(Note())
    return text


def _input_paths(name: str, info: _Schema, config: _Schema) -> list[list[Any]]:
    """Return where a field looks for its value, in order."""
    alias = info.get("validation_alias") if config.get("validate_by_alias", True) else None
    if not alias:
        return [[name]]
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    return [*paths, [name]] if config.get("validate_by_name") or config.get("populate_by_name") else paths
