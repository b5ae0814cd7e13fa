"""Shapes the keys of settings for a pydantic model.

Keys are only text in folders.  The model's fields decide what they mean: which folder is a list, which key
has no field, and which default fills the rest of a nested model.  This reads the fields from the model's
core schema, which has the same form for models, dataclasses and typed dicts, and needs no import of pydantic.
Validation is left to the model.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

__all__ = ["Folder", "ModelInput", "Names", "shape"]

Folder: TypeAlias = dict[str, Any]
#: The parts of a key, without the prefix of the settings.
Names: TypeAlias = tuple[str, ...]
_Schema: TypeAlias = Mapping[str, Any]
#: The fields of a class by name, each with the places where it looks for its value.
_Fields: TypeAlias = dict[str, tuple[_Schema, list[list[Any]]]]

_ANY: Final[_Schema] = {"type": "any"}
_LISTS: Final = ("list", "tuple", "set", "frozenset", "deque", "generator")
_CLASSES: Final = ("model", "dataclass", "typed-dict")
#: Validators that get the input before the schema does.
_EARLY_VALIDATORS: Final = ("function-before", "function-wrap")
#: The schemas that only wrap another, and their entry for it.
_WRAPPERS: Final = {
    **dict.fromkeys(("default", "nullable", "custom-error", "function-after", *_EARLY_VALIDATORS), "schema"),
    "json-or-python": "json_schema",  # The other one is often code, which can't be read.
    "lax-or-strict": "lax_schema",
}
#: What an import writes for YAML's null, and the types of single values that refuse these texts.
_NULLS: Final = ("null", "~")
_NOT_TEXT: Final = ("int", "float", "decimal", "bool", "date", "time", "datetime", "timedelta", "uuid", "url")
_MISSING: Final = object()


@dataclass
class ModelInput:
    """What to validate, and what was found while shaping it."""

    value: Any
    #: The keys and folders that no field reads.
    ignored: list[Names] = field(default_factory=list)
    #: Counts the reasons to expect a refusal, to choose among the types of a union.
    misfits: int = 0
    #: Values from a default that a validator may change a second time, by their attributes and positions.
    kept: list[tuple[tuple[str | int, ...], object]] = field(default_factory=list)

    def restore_kept(self, result: object) -> None:
        for (*steps, attribute), value in self.kept:
            with suppress(AttributeError, LookupError, TypeError):  # A validator has changed the shape.
                owner: Any = result
                for step in steps:
                    if isinstance(owner, Mapping):
                        owner = list(owner.values())[step] if isinstance(step, int) else owner[step]
                    else:
                        owner = owner[step] if isinstance(step, int) else getattr(owner, step)
                object.__setattr__(owner, str(attribute), value)  # The model may be frozen.

    def _include(self, part: "ModelInput", name: str | None, step: str | int) -> Any:
        self.ignored += [names if name is None else (name, *names) for names in part.ignored]
        self.misfits += part.misfits
        self.kept += [((step, *steps), value) for steps, value in part.kept]
        return part.value


def shape(schema: _Schema, keys: Folder, *, converts: bool = True, omits_parsed: bool = False) -> ModelInput:
    """Return the input for a model.  The options are for validators that expect the keys as they are.

    Args:
        converts: Without this, folders stay dicts, and values stay text.
        omits_parsed: Keep a default's values from such validators, and set them only afterwards.
    """
    return _Shaper(converts, omits_parsed).shape(schema, keys, None)


class _Shaper:
    def __init__(self, converts: bool, omits_parsed: bool) -> None:
        self._converts = converts
        self._omits_parsed = omits_parsed
        self._definitions: dict[str, _Schema] = {}
        #: By class, the last default and what it leaves out.  The items of a long list share one.
        self._tried: dict[object, tuple[object, tuple[set[str], set[str]]]] = {}

    def shape(self, schema: _Schema, value: str | Folder, default: object) -> ModelInput:
        """``default`` is what the field would be without any key."""
        *wrappers, schema = self._layers(schema)
        kind = schema["type"]
        if kind in ("union", "tagged-union"):
            shaped = self._union(schema, value, default)
        elif kind in _CLASSES:
            shaped = self._class(schema, value, default)
        elif kind in _LISTS:
            shaped = self._list(schema, value)
        elif kind in ("dict", "ordered-dict", "counter", "frozendict"):
            shaped = self._dict(schema, value)
        elif isinstance(value, str):
            shaped = _choice(schema, value) if kind in ("literal", "enum") else ModelInput(value)
            shaped.misfits += value in _NULLS and kind in _NOT_TEXT
            shaped.value = shaped.value if self._converts else value
        elif kind == "json":  # The field wants one key, but an import has made a folder.
            shaped = self.shape(schema["schema"], value, default) if "schema" in schema else ModelInput(value)
            shaped.value = json.dumps(shaped.value)
        else:
            shaped = ModelInput(value, misfits=kind not in ("any", "function-plain"))
        kinds = [wrapper["type"] for wrapper in wrappers]
        is_read_early = any(each in _EARLY_VALIDATORS for each in kinds)
        if is_read_early:
            shaped.ignored = [names for names in shaped.ignored if len(names) > 1]  # It may read any name.
        # pydantic wraps its own URL types in a validator.  Any other one may have a use for the text.
        if (
            value in _NULLS
            and "nullable" in kinds
            and shaped.misfits
            and (kind == "url" or not is_read_early)
        ):
            return ModelInput(None) if self._converts else shaped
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

    def _union(self, schema: _Schema, value: str | Folder, default: object) -> ModelInput:
        def rank(choice: _Schema) -> tuple[tuple[int, ...], ModelInput]:
            shaped = self.shape(choice, value, default)
            is_default_type = list(self._layers(choice))[-1].get("cls") is type(default)
            # Where both fit, a folder stays a dict, and "[]" becomes a list.
            form = 0 if isinstance(shaped.value, dict) else 1 if isinstance(shaped.value, list) else 2
            return (shaped.misfits, len(shaped.ignored), not is_default_type, form), shaped

        choices = schema["choices"]
        labelled = choices.values() if isinstance(choices, Mapping) else choices
        ranked = [rank(each[0] if isinstance(each, tuple) else each) for each in labelled]
        return min(ranked, key=lambda pair: pair[0])[1]

    def _list(self, schema: _Schema, value: str | Folder) -> ModelInput:
        folder = {} if value == "[]" else value
        if not (self._converts and isinstance(folder, dict) and _is_list(folder)):
            return ModelInput(value, misfits=1)
        items = schema.get("items_schema") or _ANY
        schemas = items if isinstance(items, list) else [items]  # A tuple has one for each position.
        shaped = ModelInput([])
        for index in range(len(folder)):
            item = self.shape(schemas[min(index, len(schemas) - 1)], folder[str(index)], None)
            shaped.value.append(shaped._include(item, str(index), index))
        return shaped

    def _dict(self, schema: _Schema, value: str | Folder) -> ModelInput:
        folder = {} if value == "{}" and self._converts else value
        if isinstance(folder, str):
            return ModelInput(value, misfits=1)
        shaped = ModelInput({})
        for index, (name, inner) in enumerate(folder.items()):
            item = self.shape(schema.get("values_schema", _ANY), inner, None)
            shaped.value[name] = shaped._include(item, name, index)
        return shaped

    def _class(self, schema: _Schema, value: str | Folder, default: object) -> ModelInput:
        if schema.get("root_model"):
            shaped = ModelInput(None)
            root = self.shape(schema["schema"], value, getattr(default, "root", None))
            shaped.value = shaped._include(root, None, "root")
            return shaped
        folder = {} if value == "{}" and self._converts else value
        if isinstance(folder, str):
            return ModelInput(value, misfits=1)
        *wrappers, body = [schema] if schema["type"] == "typed-dict" else self._layers(schema["schema"])
        config = schema.get("config", {})
        if not isinstance(default, Mapping) and (body is schema or not isinstance(default, schema["cls"])):
            default = None
        fields = _fields_of(body, config)
        refused, derived = self._left_out(schema.get("cls"), fields, default)
        shaped = ModelInput(dict(folder))
        unread = dict.fromkeys(folder)
        for name, (info, paths) in fields.items():
            for path in paths:
                unread.pop(path[0], None)
            if name not in refused | derived or any(path[0] in folder for path in paths):
                self._field(shaped, name, info, paths, default)
            elif name in refused:
                shaped.kept.append(((name,), _copy(getattr(default, name))))
        extra = body.get("extra_behavior") or config.get("extra_fields_behavior", "ignore")
        if extra == "allow":
            shaped.value = _copy(getattr(default, "model_extra", None) or {}) | shaped.value
        elif extra == "forbid":
            shaped.misfits += len(unread)
        elif extra == "ignore" and not any(wrapper["type"] in _EARLY_VALIDATORS for wrapper in wrappers):
            shaped.ignored += [(name,) for name in unread]
        return shaped

    def _left_out(self, cls: Any, fields: _Fields, default: object) -> tuple[set[str], set[str]]:
        """Return the fields of a default that must not be input again: the refused ones, and the derived.

        A default has only the results of its validation.  A field may refuse its own result, as Base64 does.
        Or the class has computed it from other fields, and must do so again after their edit.  Nothing
        records either, so this tries to make the default again without each field.
        """
        if default is None or isinstance(default, Mapping):
            return set(), set()
        with suppress(Exception):  # The class is new, or its values can't be compared.
            earlier, left_out = self._tried[cls]
            if earlier is default or earlier == default:
                return left_out
        left_out = self._try_without_each(cls, fields, default)
        self._tried[cls] = default, left_out
        return left_out

    def _try_without_each(self, cls: Any, fields: _Fields, default: object) -> tuple[set[str], set[str]]:
        refused: set[str] = set()
        derived: set[str] = set()

        def given(names: Iterable[str]) -> Folder:
            shaped = ModelInput({})
            for name in names:
                self._field(shaped, name, *fields[name], default)
            return dict(shaped.value)

        def make_without(names: set[str]) -> object:
            return cls(**given(name for name in fields if name not in names))

        def is_optional(name: str) -> bool:
            outer, *inner = (layer["type"] for layer in self._layers(fields[name][0]["schema"]))
            return bool(outer == "default" and inner[-1] != "literal")  # A union needs its tag.

        optional = [name for name in fields if is_optional(name) and given([name])]
        try:
            if optional:
                make_without(set())
        except Exception as error:
            with suppress(AttributeError, LookupError, TypeError):  # The error is not pydantic's.
                blamed = [one["loc"][:1] for one in error.errors()]  # type: ignore[attr-defined]
                refused = {name for name in optional if (fields[name][1][0][0],) in blamed}
        for name in optional:
            with suppress(Exception):  # Then the class needs the field.
                if getattr(make_without({name, *refused, *derived}), name) == getattr(default, name):
                    derived.add(name)
        return refused - derived, derived

    def _field(
        self, shaped: ModelInput, name: str, info: _Schema, paths: list[list[Any]], parent: object
    ) -> None:
        """Shape the keys of one field.  Without any, take its value from ``parent``, the model's default."""
        schema, folder = info["schema"], shaped.value
        inherited = _value_in(parent, name, paths)
        if path := next((path for path in paths if path[0] in folder), None):
            if len(path) == 1:
                value = folder[path[0]]
                is_known = inherited is not _MISSING or (isinstance(value, str) and value != "{}")
                part = self.shape(schema, value, inherited if is_known else _default_of(schema))
                folder[path[0]] = shaped._include(part, path[0], name)
            return
        layers = list(self._layers(schema))
        kinds = [layer["type"] for layer in layers]
        # A union needs its tag in the input, even if that is the default.
        is_plain_default = kinds[-1] != "literal" and schema.get("default", _MISSING) is inherited
        if inherited is _MISSING or (not is_plain_default and _is_unset(parent, name, schema, kinds[-1])):
            shaped.misfits += kinds[0] != "default" and info.get("required", True)
        elif not is_plain_default:
            inherited = _copy(inherited)
            if not isinstance(parent, Mapping):
                if any(kind.startswith(("function", "json")) for kind in kinds):
                    shaped.kept.append(((name,), inherited))
                if self._omits_parsed and kinds[0] == "default" and "function-before" in kinds:
                    return
                if kinds[-1] == "json":
                    inherited = _as_json(parent, name)
            *folders, last = paths[0]
            for part_name in folders:
                folder = folder.setdefault(part_name, {})
            folder[last] = inherited


def _is_list(folder: Folder) -> bool:
    return all(str(index) in folder for index in range(len(folder)))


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


def _fields_of(body: _Schema, config: _Schema) -> _Fields:
    fields = body.get("fields", {})
    named = fields.items() if isinstance(fields, Mapping) else [(each["name"], each) for each in fields]
    return {
        name: (info, _input_paths(name, info, config))
        for name, info in named
        if info.get("init") is not False
    }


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


def _value_in(parent: object, name: str, paths: list[list[Any]]) -> Any:
    if isinstance(parent, Mapping):
        return parent.get(paths[0][0], parent.get(name, _MISSING))
    return _MISSING if parent is None else getattr(parent, name, _MISSING)


def _is_unset(parent: object, name: str, schema: _Schema, kind: str) -> bool:
    """Whether a model has only its class's default for the field."""
    return (
        kind != "literal" and "default" in schema and name not in getattr(parent, "model_fields_set", [name])
    )


def _copy(value: Any) -> Any:
    """Copy a default that can change, as pydantic does."""
    try:
        hash(value)
    except TypeError:
        with suppress(Exception):  # A factory may have made something that can't be copied, such as a lock.
            return deepcopy(value)
    return value


def _as_json(parent: Any, name: str) -> object:
    if hasattr(parent, "model_dump"):
        for text in parent.model_dump(include={name}, round_trip=True).values():
            return text
    return json.dumps(getattr(parent, name))
