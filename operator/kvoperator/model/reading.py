"""Reads fields of a custom resource with type checks. Errors name the field."""

from collections.abc import Iterable, Mapping
from typing import Final

from kvoperator.model.names import is_name

__all__ = ["EXCESS", "Reader", "SpecError"]

EXCESS: Final = "kvcluster.dev/excess"
"""Marks a value that was too large or too deep to keep. The mark's value is the requirement."""
_MAX_QUOTED: Final = 300


class SpecError(ValueError):
    """A field of a spec has an invalid value."""

    def __init__(self, field: str, value: object, requirement: str) -> None:
        quoted = repr(value)
        quoted = quoted if len(quoted) <= _MAX_QUOTED else f"{quoted[:_MAX_QUOTED]}..."
        actual = "" if value is None else f" is {quoted}; it"
        super().__init__(f"{field}{actual} must be {requirement}")
        self.field = field
        self.value = value


class Reader:
    """Fields of one object. An absent field and null are the same.

    All methods raise SpecError if a field has the wrong type.
    """

    def __init__(self, values: Mapping[str, object], path: str) -> None:
        self._values = values
        self._path = path
        self._read_fields: set[str] = set()

    def reject_unknown_fields(self) -> None:
        """Raise SpecError for a field that nobody has read, such as a misspelt one."""
        for name, value in sorted(self._values.items()):
            if value is not None and name not in self._read_fields:
                known = ", ".join(sorted(self._read_fields))
                raise SpecError(self.path(name), value, f"removed: the fields of {self._path} are {known}")

    def path(self, name: str) -> str:
        return f"{self._path}.{name}" if name else self._path

    def has(self, name: str) -> bool:
        return self.value(name) is not None

    def value(self, name: str) -> object | None:
        self._read_fields.add(name)
        value = self._values.get(name)
        if isinstance(value, dict) and EXCESS in value:
            raise SpecError(self.path(name), None, str(value[EXCESS]))
        return value

    def section(self, name: str) -> "Reader":
        value = self.value(name)
        if value is None:
            return Reader({}, self.path(name))
        if not isinstance(value, Mapping):
            raise SpecError(self.path(name), value, "an object")
        return Reader(value, self.path(name))

    def sections(self, name: str) -> "list[Reader]":
        """The objects of a list."""
        readers = []
        for index, value in enumerate(self.values(name)):
            if not isinstance(value, Mapping):
                raise SpecError(f"{self.path(name)}[{index}]", value, "an object")
            readers.append(Reader(value, f"{self.path(name)}[{index}]"))
        return readers

    def text(self, name: str) -> str | None:
        value = self.value(name)
        if value is None or value == "":
            return None
        if not isinstance(value, str):
            raise SpecError(self.path(name), value, "a string")
        return value

    def required_text(self, name: str) -> str:
        value = self.text(name)
        if value is None:
            raise SpecError(self.path(name), None, "set")
        return value

    def reference(self, name: str) -> str | None:
        """The name of another object in the same namespace."""
        value = self.text(name)
        if value is not None and not is_name(value):
            raise SpecError(self.path(name), value, "the name of an object in this namespace, not a path")
        return value

    def required_reference(self, name: str) -> str:
        return self.reference(name) or self.required_text(name)

    def scalar(self, name: str) -> str | None:
        """A string or a number, as text. Quantities may be either."""
        value = self.value(name)
        if value is None:
            return None
        if isinstance(value, bool) or not isinstance(value, str | int | float):
            raise SpecError(self.path(name), value, "a string or a number")
        return str(value)

    def integer(self, name: str, default: int) -> int:
        value = self.optional_integer(name)
        return default if value is None else value

    def optional_integer(self, name: str) -> int | None:
        value = self.value(name)
        if value is None:
            return None
        if isinstance(value, bool) or not isinstance(value, int):
            raise SpecError(self.path(name), value, "a whole number")
        return value

    def boolean(self, name: str, default: bool) -> bool:
        value = self.value(name)
        if value is None:
            return default
        if not isinstance(value, bool):
            raise SpecError(self.path(name), value, "true or false")
        return value

    def choice(self, name: str, allowed: Iterable[str], default: str) -> str:
        chosen = self.text(name) or default
        names = [str(value) for value in allowed]
        if chosen not in names:
            raise SpecError(self.path(name), chosen, " or ".join(names))
        return chosen

    def values(self, name: str) -> tuple[object, ...]:
        value = self.value(name)
        if value is None:
            return ()
        if not isinstance(value, list | tuple):
            raise SpecError(self.path(name), value, "a list")
        return tuple(value)

    def text_map(self, name: str) -> dict[str, str]:
        mapping = self.value(name)
        if mapping is None:
            return {}
        if not isinstance(mapping, Mapping):
            raise SpecError(self.path(name), mapping, "an object")
        return {str(key): str(value) for key, value in sorted(mapping.items())}
