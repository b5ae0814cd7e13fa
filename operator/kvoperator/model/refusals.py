"""Reads the reason codes in members' messages. Only this module knows the texts of members that have none."""

import re
from typing import Final

from kvnode.status import ReasonCode

__all__ = ["find_reason", "is_format_refused"]

_BEFORE_0_3: Final = {
    ReasonCode.COPIED_DATA: "--peer-domain",
    ReasonCode.LEVEL_DELAY: r"must first run for (?P<delay_s>[0-9.]+) s.*; try again in (?P<left_s>[0-9]+) s",
}
_FORMAT_OF_0_1: Final = "format version"


def find_reason(code: ReasonCode, message: str) -> dict[str, float] | None:
    """The numbers that come with this reason; None if the message has another reason."""
    numbers = code.numbers_in(message)
    if numbers is None and code in _BEFORE_0_3 and (found := re.search(_BEFORE_0_3[code], message)):
        return {name: float(value) for name, value in found.groupdict().items()}
    return numbers


def is_format_refused(message: str) -> bool:
    """Whether a member of version 0.1.0 has exited because a later version wrote its data."""
    return _FORMAT_OF_0_1 in message
