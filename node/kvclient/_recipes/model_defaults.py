"""Finds what fills the fields of a nested model that have no key: the environment, and then its default.

This imports pydantic late, when the program has done so already.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from importlib import import_module
from typing import Any, Final, NamedTuple

__all__ = ["MISSING", "Field", "arguments_of", "copied", "sources_of"]

MISSING: Final = object()


class Field(NamedTuple):
    name: str
    #: Its entry in the core schema, and its type there without wrappers.
    info: Mapping[str, Any]
    inner: Mapping[str, Any]
    #: Where it looks for its value, in order.
    paths: list[list[Any]]

    def own_default(self) -> object:
        with suppress(Exception):  # It has no factory, or that fails without the other fields.
            return self.info["schema"]["default_factory"]()
        return self.info["schema"].get("default")

    def value_in(self, default: object) -> Any:
        if isinstance(default, Mapping):
            return default.get(self.paths[0][0], default.get(self.name, MISSING))
        return MISSING if default is None else getattr(default, self.name, MISSING)

    def input_from(self, default: Any) -> Any:
        if self.inner["type"] != "json" or isinstance(default, Mapping):
            return copied(self.value_in(default))
        if hasattr(default, "model_dump"):
            for text in default.model_dump(include={self.name}, by_alias=True, round_trip=True).values():
                return text
        return json.dumps(self.value_in(default))

    def put(self, folder: dict[str, Any], value: object) -> None:
        *parents, last = self.paths[0]
        for name in parents:
            folder = folder.setdefault(name, {})
        folder[last] = value


def arguments_of(cls: Any, default: Any, fields: dict[str, Field]) -> dict[str, bool]:
    """Return the fields that ``cls`` needs to make ``default``, each with whether it then has its value.

    An instance has only the results of its validation.  Its class may have derived a value, which must follow
    an edit.  Or it has converted one, and would do so twice.  Nothing records either, so this asks the class.
    """
    # A subclass may have other defaults than the field's class, which is the one that validation makes.
    was_set = getattr(default, "model_fields_set", fields) if type(default) is cls else fields
    names = [name for name in fields if name in was_set or "default_factory" in fields[name].info["schema"]]
    if not names:
        return {}
    # A dataclass has no configuration, so its aliases come from the enclosing model.
    aliases = {name: each.paths[0][0] for name, each in fields.items()}
    config = {"arbitrary_types_allowed": True, "alias_generator": lambda name: aliases.get(name, name)}
    adapter = import_module("pydantic").TypeAdapter(list[cls], config=config)

    def same_values(given: list[str]) -> set[str]:
        folder = copied(getattr(default, "model_extra", None) or {})
        with suppress(Exception):  # The class refuses this input.
            for name in given:
                fields[name].put(folder, fields[name].input_from(default))
            (made,) = adapter.validate_python([folder])
            # Tuples compare by identity first, which NaN and arrays need.
            return {name for name in names if (getattr(made, name),) == (getattr(default, name),)}
        return set()

    needed, same = names, same_values(names)
    for name in names:
        without = same_values(fewer := [each for each in needed if each != name])
        if without >= same | {name} or (without and not same):
            needed, same = fewer, without
    return {name: name in same for name in names if name in needed or name not in same}


def sources_of(cls: Any) -> list[Callable[[], Mapping[str, Any]]]:
    """Return the sources of a pydantic-settings class, such as its variables and its .env file."""
    if not hasattr(cls, "settings_customise_sources"):
        return []
    library = import_module("pydantic_settings")
    keys = library.InitSettingsSource(cls, {})
    sources = cls.settings_customise_sources(
        cls,
        init_settings=keys,
        env_settings=library.EnvSettingsSource(cls),
        dotenv_settings=library.DotEnvSettingsSource(cls),
        file_secret_settings=library.SecretsSettingsSource(cls),
    )
    if keys not in sources:
        raise ValueError(f"{cls.__name__} would ignore all keys: add init_settings to its sources")
    if arguments := cls.model_config.get("cli_parse_args"):
        sources = (*sources, library.CliSettingsSource(cls, cli_parse_args=arguments))
    return list(sources)


def copied(value: Any) -> Any:
    """Copy a default that can change, as pydantic does, unless the copy would be another value."""
    try:
        hash(value)
    except TypeError:
        with suppress(Exception):  # A factory may have made something that can't be copied, such as a lock.
            return copy if (copy := deepcopy(value)) == value else value
    return value
