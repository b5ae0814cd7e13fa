"""Kubernetes quantities as numbers, and sizes and durations as text."""

import re
from decimal import Decimal
from typing import Final

__all__ = ["duration_text", "parse_quantity", "quantity_text", "same_quantity"]

_SUFFIXES: Final = {
    "": Decimal(1),
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "k": Decimal(10) ** 3,
    "M": Decimal(10) ** 6,
    "G": Decimal(10) ** 9,
    "T": Decimal(10) ** 12,
    "P": Decimal(10) ** 15,
    "E": Decimal(10) ** 18,
    "Ki": Decimal(2) ** 10,
    "Mi": Decimal(2) ** 20,
    "Gi": Decimal(2) ** 30,
    "Ti": Decimal(2) ** 40,
    "Pi": Decimal(2) ** 50,
    "Ei": Decimal(2) ** 60,
}
#: Longer numbers could overflow `Decimal`, or take minutes to become an integer.
_QUANTITY: Final = re.compile(
    r"([+-]?(?:[0-9]{1,64}(?:\.[0-9]{0,64})?|\.[0-9]{1,64})(?:[eE][+-]?[0-9]{1,3})?)([a-zA-Z]{0,2})"
)


def parse_quantity(text: str | int | float) -> Decimal:
    """The number that a quantity such as ``1Gi``, ``500m`` or ``1e3`` stands for.

    Raises:
        ValueError: the text is not a quantity.
    """
    match = _QUANTITY.fullmatch(str(text))
    if match is None or match[2] not in _SUFFIXES:
        raise ValueError(f"{text!r} is not a quantity")
    try:
        return Decimal(match[1]) * _SUFFIXES[match[2]]
    except ArithmeticError as error:
        raise ValueError(f"{text!r} is not a quantity") from error


def quantity_text(size_bytes: int) -> str:
    """The shortest exact text for a size: ``10Gi``, or the number itself."""
    for suffix in ("Ti", "Gi", "Mi", "Ki"):
        if size_bytes and size_bytes % int(_SUFFIXES[suffix]) == 0:
            return f"{size_bytes // int(_SUFFIXES[suffix])}{suffix}"
    return str(size_bytes)


def same_quantity(left: object, right: object) -> bool:
    """Whether two quantities are equal, even if they are written differently."""
    if not isinstance(left, str | int | float) or not isinstance(right, str | int | float):
        return False
    try:
        return parse_quantity(left) == parse_quantity(right)
    except ValueError:
        return False


def duration_text(seconds: int) -> str:
    """The shortest text for a duration: ``1h`` for 3600 seconds, ``1h30m`` for 5400."""
    hours, rest = divmod(seconds, 3600)
    parts = ((hours, "h"), (rest // 60, "m"), (rest % 60, "s"))
    return "".join(f"{count}{unit}" for count, unit in parts if count) or "0s"
