"""Reads fields of a custom resource with type checks. Errors name the field."""

from collections.abc import Iterable, Mapping

__all__ = ["Reader", "SpecError"]


class SpecError(ValueError):
    """A field of a spec has an invalid value."""

    def __init__(self, field: str, value: object, bound: str) -> None:
        found = "" if value is None else f" is {value!r}; it"
        super().__init__(f"{field}{found} must be {bound}")
        self.field = field
        self.value = value


class Reader:
    """Fields of one object. An absent field and null are the same.

    All methods raise SpecError if a field has the wrong type.
    """

    def __init__(self, values: Mapping[str, object], path: str) -> None:
        self._values = values
        self._path = path
        self._read: set[str] = set()

    def refuse_others(self) -> None:
        """Raise SpecError for a field that nobody has read, such as a misspelt one."""
        for name, value in sorted(self._values.items()):
            if value is not None and name not in self._read:
                known = ", ".join(sorted(self._read))
                raise SpecError(self.path(name), value, f"removed: the fields of {self._path} are {known}")

    def path(self, name: str) -> str:
        return f"{self._path}.{name}" if name else self._path

    def has(self, name: str) -> bool:
        return self.value(name) is not None

    def value(self, name: str) -> object | None:
        self._read.add(name)
        return self._values.get(name)

    def section(self, name: str) -> "Reader":
        found = self.value(name)
        if found is None:
            return Reader({}, self.path(name))
        if not isinstance(found, Mapping):
            raise SpecError(self.path(name), found, "an object")
        return Reader(found, self.path(name))

    def sections(self, name: str) -> "list[Reader]":
        """The objects of a list."""
        found = []
        for index, value in enumerate(self.values(name)):
            if not isinstance(value, Mapping):
                raise SpecError(f"{self.path(name)}[{index}]", value, "an object")
            found.append(Reader(value, f"{self.path(name)}[{index}]"))
        return found

    def text(self, name: str) -> str | None:
        found = self.value(name)
        if found is None or found == "":
            return None
        if not isinstance(found, str):
            raise SpecError(self.path(name), found, "a string")
        return found

    def required_text(self, name: str) -> str:
        found = self.text(name)
        if found is None:
            raise SpecError(self.path(name), None, "set")
        return found

    def scalar(self, name: str) -> str | None:
        """A string or a number, as text. Quantities may be either."""
        found = self.value(name)
        if found is None:
            return None
        if isinstance(found, bool) or not isinstance(found, str | int | float):
            raise SpecError(self.path(name), found, "a string or a number")
        return str(found)

    def integer(self, name: str, default: int) -> int:
        found = self.optional_integer(name)
        return default if found is None else found

    def optional_integer(self, name: str) -> int | None:
        found = self.value(name)
        if found is None:
            return None
        if isinstance(found, bool) or not isinstance(found, int):
            raise SpecError(self.path(name), found, "a whole number")
        return found

    def boolean(self, name: str, default: bool) -> bool:
        found = self.value(name)
        if found is None:
            return default
        if not isinstance(found, bool):
            raise SpecError(self.path(name), found, "true or false")
        return found

    def choice(self, name: str, allowed: Iterable[str], default: str) -> str:
        found = self.text(name) or default
        names = [str(value) for value in allowed]
        if found not in names:
            raise SpecError(self.path(name), found, " or ".join(names))
        return found

    def values(self, name: str) -> tuple[object, ...]:
        found = self.value(name)
        if found is None:
            return ()
        if not isinstance(found, list | tuple):
            raise SpecError(self.path(name), found, "a list")
        return tuple(found)

    def text_map(self, name: str) -> dict[str, str]:
        found = self.value(name)
        if found is None:
            return {}
        if not isinstance(found, Mapping):
            raise SpecError(self.path(name), found, "an object")
        return {str(key): str(value) for key, value in sorted(found.items())}
