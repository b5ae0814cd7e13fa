"""Finds what fills the fields of a nested model that have no key: the environment, and then its default.

This uses only pydantic's public API.  It imports pydantic late, when the program has done so already.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from importlib import import_module
from typing import Any

__all__ = ["arguments_of", "copied", "environment_of"]


def arguments_of(
    cls: Any, default: Any, aliases: dict[str, str], as_input: Callable[[list[str]], object]
) -> dict[str, bool]:
    """Return the fields that ``cls`` needs to make ``default``, each with whether it then has its value.

    An instance has only the results of its validation.  Its class may have derived a value, which must follow
    an edit.  Or it has converted one, and would do so twice.  Nothing records either, so this asks the class.
    """
    if not (names := list(aliases)):
        return {}
    # A dataclass has no configuration, so its aliases come from the enclosing model.
    config = {"arbitrary_types_allowed": True, "alias_generator": lambda name: aliases.get(name, name)}
    adapter = import_module("pydantic").TypeAdapter(list[cls], config=config)

    def same_values(given: list[str]) -> set[str]:
        with suppress(Exception):  # The class refuses this input.
            (made,) = adapter.validate_python([as_input(given)])
            # Tuples compare by identity first, which NaN and arrays need.
            return {name for name in names if (getattr(made, name),) == (getattr(default, name),)}
        return set()

    needed, same, refused = names, same_values(names), []
    for name in names:
        without = same_values(fewer := [each for each in needed if each != name])
        if without >= same | {name} or (without and not same):
            refused += [name] * (name not in without)
            needed, same = fewer, without
    return {name: name in same for name in needed + refused}


def environment_of(cls: Any) -> list[Mapping[str, Any]]:
    """Return what each source of a pydantic-settings class has, such as its variables and its .env file."""
    if not hasattr(cls, "settings_customise_sources"):
        return []
    library = import_module("pydantic_settings")
    sources = cls.settings_customise_sources(
        cls,
        init_settings=library.InitSettingsSource(cls, {}),
        env_settings=library.EnvSettingsSource(cls),
        dotenv_settings=library.DotEnvSettingsSource(cls),
        file_secret_settings=library.SecretsSettingsSource(cls),
    )
    if arguments := cls.model_config.get("cli_parse_args"):
        sources = (*sources, library.CliSettingsSource(cls, cli_parse_args=arguments))
    return [source() for source in sources]


def copied(value: Any) -> Any:
    """Copy a default that can change, as pydantic does, unless the copy would be another value."""
    try:
        hash(value)
    except TypeError:
        with suppress(Exception):  # A factory may have made something that can't be copied, such as a lock.
            return copy if (copy := deepcopy(value)) == value else value
    return value
