"""Reads reason codes. Only this module knows the texts of released members and operators, which have none."""

import re
from typing import Final

from kvnode.status import ReasonCode

from kvoperator.model import names
from kvoperator.model.advice import Advice

__all__ = ["advice_before_0_3", "find_reason", "is_format_refused", "request_before_0_3"]

_RELEASED_TEXTS: Final = {
    ReasonCode.COPIED_DATA: "--peer-domain",
    ReasonCode.LEVEL_DELAY: r"must first run for (?P<delay_s>[0-9.]+) s.*; try again in (?P<left_s>[0-9]+) s",
    ReasonCode.NOT_ADDED: "add this member to the cluster first",
    ReasonCode.OTHER_SOURCE: "the endpoints are wrong, or the source was restored",
}
_FORMAT_OF_0_1: Final = "format version"


def find_reason(code: ReasonCode, message: str) -> dict[str, float] | None:
    """The numbers that come with this reason; None if the message has another reason."""
    numbers = code.numbers_in(message)
    if numbers is None and code in _RELEASED_TEXTS and (match := re.search(_RELEASED_TEXTS[code], message)):
        return {name: float(value) for name, value in match.groupdict().items()}
    return numbers


def is_format_refused(message: str) -> bool:
    """Whether a member of version 0.1.0 has exited because a later version wrote its data."""
    return _FORMAT_OF_0_1 in message


def advice_before_0_3(message: str) -> Advice:
    """What an operator without `status.advice` suggests in a condition's message."""
    if match := re.search(rf"{names.ANNOTATION_RECOVER_FROM}=([\w.-]*\d)", message):
        applied = re.findall(r"(\d+) on ([\w.-]*\d)", message.partition("Applied log entries: ")[2])
        return Advice(recoverFrom=match[1], appliedEntries={name: int(index) for index, name in applied})
    if match := re.search(rf"{names.ANNOTATION_ADOPT_VOLUMES}=(\S+)", message):
        return Advice(adoptVolumes=match[1], mayBeCopied=f"{names.ANNOTATION_DETACH_FROM}=" in message)
    return Advice()


def request_before_0_3(message: str) -> dict[str, str]:
    """The annotation that an Event refuses, if the Event doesn't carry it."""
    name, _, value = message.partition(" ")[0].partition("=")
    return {name: value}
