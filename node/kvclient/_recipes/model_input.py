"""Shapes the keys of settings for a pydantic model.

Keys are only text in folders.  The model's fields decide what they mean: which folder is a list, which key
has no field, and which default fills the rest of a nested model.  This reads the fields from the model's
core schema, which has the same form for models, dataclasses and typed dicts.  It makes only the input: every
value of the settings is the result of the model's own validation.
"""

import json
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from kvclient._recipes.model_defaults import arguments_of, copied, environment_of

__all__ = ["NULLS", "Folder", "ModelInput", "Shaper", "numbered"]

Folder: TypeAlias = dict[str, Any]
_Schema: TypeAlias = Mapping[str, Any]

NULLS: Final = ("null", "~")
_ANY: Final[_Schema] = {"type": "any"}
_LISTS: Final = ("list", "tuple", "set", "frozenset", "deque", "generator")
_NOT_TEXT: Final = ("int", "float", "decimal", "bool", "date", "time", "datetime", "timedelta", "uuid", "url")
_CLASSES: Final = ("model", "dataclass", "typed-dict")
#: Validators that get the input before the schema does.
_EARLY_VALIDATORS: Final = ("function-before", "function-wrap")
#: The schemas that only wrap another, and their entry for it.
_WRAPPERS: Final = {
    **dict.fromkeys(("default", "nullable", "custom-error", "function-after", *_EARLY_VALIDATORS), "schema"),
    "json-or-python": "json_schema",  # The other one is often code, which can't be read.
    "lax-or-strict": "lax_schema",
}
_MISSING: Final = object()
_UNKNOWN_SCHEMA: Final = "with this version of pydantic, this folder can't be read"
_CONVERTED_DEFAULT: Final = "this key is needed, because validation would change or refuse its default"


@dataclass
class ModelInput:
    """What to validate, and what was found while shaping it.  Folders have no slash at their end."""

    value: Any
    #: The keys and folders that no field reads.
    ignored: list[str] = field(default_factory=list)
    #: The keys and folders for which no right input exists, and why.
    problems: dict[str, str] = field(default_factory=dict)
    #: Counts the reasons to expect a refusal, to choose among the types of a union.
    misfits: int = 0

    def _include(self, part: "ModelInput") -> Any:
        self.ignored += part.ignored
        self.problems |= part.problems
        self.misfits += part.misfits
        return part.value


class _Place(NamedTuple):
    """A key or a folder, and what its field would get without it."""

    #: With a slash after each part.
    path: str
    value: str | Folder
    default: object = None
    #: What each of the model's other sources has here.
    environment: Sequence[Any] = ()
    #: The field that tells the types of a union apart.
    tag: object = None

    def inner(self, name: str, folder: Folder) -> "_Place":
        return _Place(f"{self.path}{name}/", folder[name], environment=_found(self.environment, [name]))


class Shaper:
    """Makes the input of one model."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._nones: Collection[str] = ()
        self._definitions: dict[str, _Schema] = {}
        #: Recent classes and defaults with their arguments.  A default is examined once, not at each edit.
        self._known: deque[tuple[object, dict[str, bool]]] = deque(maxlen=100)

    def shape(self, keys: Folder, nones: Collection[str] = ()) -> ModelInput:
        """``nones`` are the keys whose fields have refused the text ``null``."""
        self._nones = nones
        # The schema is pydantic's own, and may change.  Plain keys don't need it.
        with suppress(AttributeError, LookupError, TypeError):
            return self._shape(self._model.__pydantic_core_schema__, _Place("", keys))
        folders = (name for name, inner in keys.items() if isinstance(inner, dict))
        return ModelInput(keys, problems=dict.fromkeys(folders, _UNKNOWN_SCHEMA))

    def _shape(self, schema: _Schema, place: _Place) -> ModelInput:
        *wrappers, schema = self._layers(schema)
        kind, kinds, value = schema["type"], {wrapper["type"] for wrapper in wrappers}, place.value
        if kind in ("union", "tagged-union"):
            shaped = self._union(schema, place)
        elif kind in _CLASSES:
            shaped = self._class(schema, place)
        elif kind in _LISTS:
            shaped = self._list(schema, place)
        elif kind in ("dict", "ordered-dict", "counter", "frozendict"):
            shaped = self._dict(schema, place)
        elif isinstance(value, str):
            shaped = _choice(schema, value) if kind in ("literal", "enum") else ModelInput(value)
        elif kind == "json":  # The field wants one key, but an import has made a folder.
            shaped = self._shape(schema.get("schema", _ANY), place)
            shaped.value = json.dumps(shaped.value)
        else:
            shaped = ModelInput(value, misfits=kind not in ("any", "function-plain"))
            if not place.path:
                raise LookupError(kind)
            if shaped.misfits and getattr(place.default, "model_fields_set", None):
                shaped.problems[place.path[:-1]] = _UNKNOWN_SCHEMA
        is_read_early = not kinds.isdisjoint(_EARLY_VALIDATORS)
        if is_read_early:  # The validator may read any name.
            shaped.ignored = [name for name in shaped.ignored if "/" in name.removeprefix(place.path)]
        if value in NULLS:
            shaped.misfits += kind in _NOT_TEXT
            if "nullable" in kinds and (
                place.path[:-1] in self._nones or (shaped.misfits and not is_read_early)
            ):
                return ModelInput(None)
        return shaped

    def _layers(self, schema: _Schema) -> Iterator[_Schema]:
        """Yield a schema's wrappers, and last what they wrap."""
        while True:
            kind = schema["type"]
            if kind == "definitions":
                self._definitions.update({each["ref"]: each for each in schema["definitions"]})
                schema = schema["schema"]
            elif kind == "definition-ref":
                schema = self._definitions.get(schema["schema_ref"], _ANY)
            else:
                yield schema
                if kind not in _WRAPPERS:
                    return
                schema = schema[_WRAPPERS[kind]]

    def _union(self, schema: _Schema, place: _Place) -> ModelInput:
        def rank(choice: _Schema) -> tuple[tuple[int, ...], ModelInput]:
            shaped = self._shape(choice, place._replace(tag=tag[0][0] if isinstance(tag, list) else tag))
            is_default_type = list(self._layers(choice))[-1].get("cls") is type(place.default)
            # Where both fit, a folder stays a dict, and "[]" becomes a list.
            form = 0 if isinstance(shaped.value, dict) else 1 if isinstance(shaped.value, list) else 2
            return (shaped.misfits, len(shaped.ignored), not is_default_type, form), shaped

        choices, tag = schema["choices"], schema.get("discriminator")
        labelled = choices.values() if isinstance(choices, Mapping) else choices
        ranked = [rank(each[0] if isinstance(each, tuple) else each) for each in labelled]
        return min(ranked, key=lambda pair: pair[0])[1]

    def _list(self, schema: _Schema, place: _Place) -> ModelInput:
        folder = {} if place.value == "[]" else place.value
        if isinstance(folder, str) or len(names := numbered(folder)) < len(folder):
            return ModelInput(place.value, misfits=1)
        items = schema.get("items_schema") or _ANY
        schemas = items if isinstance(items, list) else [items]  # A tuple has one for each position.
        shaped = ModelInput([])
        for index, name in enumerate(names):
            if len(schemas) > 1 and name != str(index):
                shaped.problems[f"{place.path}{index}"] = "this item is missing"
                shaped.misfits += 1
                break
            item = self._shape(schemas[min(index, len(schemas) - 1)], place.inner(name, folder))
            shaped.value.append(shaped._include(item))
        return shaped

    def _dict(self, schema: _Schema, place: _Place) -> ModelInput:
        folder = {} if place.value == "{}" else place.value
        if isinstance(folder, str):
            return ModelInput(folder, misfits=1)
        shaped, values = ModelInput({}), schema.get("values_schema", _ANY)
        for name in folder:
            shaped.value[name] = shaped._include(self._shape(values, place.inner(name, folder)))
        return shaped

    def _class(self, schema: _Schema, place: _Place) -> ModelInput:
        if schema.get("root_model"):
            return self._shape(schema["schema"], place._replace(default=getattr(place.default, "root", None)))
        folder, default = {} if place.value == "{}" else place.value, place.default
        if isinstance(folder, str):
            return ModelInput(folder, misfits=1)
        *wrappers, body = [schema] if schema["type"] == "typed-dict" else self._layers(schema["schema"])
        if not isinstance(default, Mapping) and (body is schema or not isinstance(default, schema["cls"])):
            default = None
        config, environment = schema.get("config", {}), place.environment
        if place.path or any(isinstance(inner, dict) for inner in folder.values()):
            environment = [*environment, *environment_of(schema.get("cls"))]
        fields = self._fields(body, config)
        arguments = self._arguments(schema.get("cls"), default, fields)
        shaped = self._filled(fields, arguments, place._replace(default=default, environment=environment))
        read = {path[0] for each in fields.values() for path in each.paths}
        unread = [name for name in folder if name not in read]
        extra = body.get("extra_behavior") or config.get("extra_fields_behavior", "ignore")
        if extra == "allow":
            for key, value in (getattr(default, "model_extra", None) or {}).items():
                if not _found(environment, [key]):
                    shaped.value.setdefault(key, copied(value))
        elif extra == "forbid":
            shaped.misfits += len(unread)
        elif not any(wrapper["type"] in _EARLY_VALIDATORS for wrapper in wrappers):
            shaped.ignored += [place.path + name for name in unread]
        return shaped

    def _filled(self, fields: dict[str, "_Field"], arguments: dict[str, bool], place: _Place) -> ModelInput:
        """Give each field its key, or else the default's value, unless the environment has one."""
        folder = place.value if isinstance(place.value, dict) else {}
        shaped, default = ModelInput(dict(folder)), place.default
        for name, each in fields.items():
            names = [path[0] for path in each.paths]
            outer = _found(place.environment, names)
            key = next((key for key in names if key in folder), None)
            is_tag = name == place.tag or len(each.layers[-1].get("expected", ())) == 1
            inherited = each.value_in(default)
            if [key] in each.paths and key is not None:
                if inherited is _MISSING and (isinstance(folder[key], dict) or folder[key] == "{}"):
                    inherited = _default_of(each.schema)
                at = _Place(f"{place.path}{key}/", folder[key], inherited, outer)
                shaped.value[key] = shaped._include(self._shape(each.schema, at))
                if outer and names[0] != key:  # pydantic takes the first alias, whatever its source.
                    each.put(shaped.value, shaped.value.pop(key))
            elif key is not None:
                continue  # The field's alias is a path into that folder.
            elif outer:
                shaped.misfits += is_tag and _choice(each.layers[-1], str(outer[0])).misfits
            elif inherited is not _MISSING and (name in arguments or is_tag):
                each.put(shaped.value, each.input_from(default))
                if not arguments.get(name, True):
                    shaped.problems[place.path + names[0]] = _CONVERTED_DEFAULT
            else:
                shaped.misfits += each.is_required
        return shaped

    def _fields(self, body: _Schema, config: _Schema) -> dict[str, "_Field"]:
        fields = body["fields"]
        named = fields.items() if isinstance(fields, Mapping) else [(each["name"], each) for each in fields]
        return {
            name: _Field(name, info, list(self._layers(info["schema"])), _input_paths(name, info, config))
            for name, info in named
            if info.get("init") is not False
        }

    def _arguments(self, cls: Any, default: Any, fields: dict[str, "_Field"]) -> dict[str, bool]:
        """Return the fields that must get the default's value, each with whether it survives that."""
        if default is None or isinstance(default, Mapping):
            return dict.fromkeys(fields, True)
        for known, arguments in self._known:
            with suppress(Exception):  # Its values can't be compared.
                if known == (cls, default):
                    return arguments

        def as_input(names: list[str]) -> Folder:
            folder: Folder = copied(getattr(default, "model_extra", None) or {})
            for name in names:
                fields[name].put(folder, fields[name].input_from(default))
            return folder

        # A subclass may have other defaults than the field's class, which is the one that validation makes.
        was_set = getattr(default, "model_fields_set", fields) if type(default) is cls else fields
        names = [name for name in fields if name in was_set or "default_factory" in fields[name].schema]
        aliases = {name: fields[name].paths[0][0] for name in names}
        self._known.appendleft(((cls, default), arguments_of(cls, default, aliases, as_input)))
        return self._known[0][1]


class _Field(NamedTuple):
    name: str
    info: _Schema
    layers: list[_Schema]
    #: Where the field looks for its value, in order.
    paths: list[list[Any]]

    @property
    def schema(self) -> Any:
        return self.info["schema"]

    @property
    def is_required(self) -> bool:
        return bool(self.layers[0]["type"] != "default" and self.info.get("required", True))

    def value_in(self, default: object) -> Any:
        if isinstance(default, Mapping):
            return default.get(self.paths[0][0], default.get(self.name, _MISSING))
        return _MISSING if default is None else getattr(default, self.name, _MISSING)

    def input_from(self, default: Any) -> Any:
        if self.layers[-1]["type"] != "json" or isinstance(default, Mapping):
            return copied(self.value_in(default))
        if hasattr(default, "model_dump"):
            for text in default.model_dump(include={self.name}, by_alias=True, round_trip=True).values():
                return text
        return json.dumps(self.value_in(default))

    def put(self, folder: Folder, value: object) -> None:
        *parents, last = self.paths[0]
        for name in parents:
            folder = folder.setdefault(name, {})
        folder[last] = value


def numbered(folder: Folder) -> list[str]:
    """Return the names that are a list's items, in order.  A deleted item leaves a gap."""
    names = (name for name in folder if name.isascii() and name.isdigit() and (name == "0" or name[0] != "0"))
    return sorted(names, key=lambda name: (len(name), name))


def _found(sources: Sequence[Any], names: list[str]) -> list[Any]:
    """Return what the sources have under one of these names.  Variables ignore case."""
    wanted = {name.lower() for name in names}
    items = (item for source in sources if isinstance(source, Mapping) for item in source.items())
    return [value for name, value in items if str(name).lower() in wanted]


def _choice(schema: _Schema, text: str) -> ModelInput:
    """Return the value of a Literal or an Enum that ``text`` spells.  pydantic doesn't convert it."""
    values = [getattr(each, "value", each) for each in schema.get("expected") or schema.get("members", ())]
    if text in values:
        return ModelInput(text)
    for value in values:
        if isinstance(value, int | float) and json.dumps(value) == text:
            # An IntEnum takes the text.  In a union, it may be meant for another type.
            return ModelInput(text if schema.get("sub_type") else value)
    return ModelInput(text, misfits=1)


def _input_paths(name: str, info: _Schema, config: _Schema) -> list[list[Any]]:
    """Return where a field looks for its value, in order."""
    alias = info.get("validation_alias") if config.get("validate_by_alias", True) else None
    if not alias:
        return [[name]]
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    return [*paths, [name]] if config.get("validate_by_name") or config.get("populate_by_name") else paths


def _default_of(schema: _Schema) -> object:
    if "default_factory" not in schema:
        return schema.get("default")
    with suppress(Exception):  # It needs the other fields, or it fails, as a model with required fields does.
        return schema["default_factory"]()
    return None
