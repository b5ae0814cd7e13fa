"""Remedies: the commands that the operator suggests, each with the outcome that it promises.

Condition messages and `status.advice` are built from the same `Remedy`. In tests, a simulated administrator
runs its command.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple, TypedDict

from kvoperator.model.messages import WITHOUT_PLUGIN
from kvoperator.model.reasons import Reason

__all__ = ["Advice", "Diagnosis", "Outcome", "Remedy", "advise"]


class Outcome(StrEnum):
    """What the cluster serves after a remedy."""

    KEEPS_DATA = "KeepsData"
    MAY_LOSE_WRITES = "MayLoseWrites"
    RESTORES_BACKUP = "RestoresBackup"
    COPIES_SOURCE = "CopiesSource"
    EMPTY = "Empty"


@dataclass(frozen=True, slots=True)
class Remedy:
    purpose: str
    """When to run the command, or what for."""
    command: str
    outcome: Outcome = Outcome.KEEPS_DATA
    plugin_command: str = ""
    """The equivalent `kubectl kv` command, which asks for confirmation before it discards data."""

    def __str__(self) -> str:
        return f"{self.purpose}: {WITHOUT_PLUGIN.join(filter(None, (self.plugin_command, self.command)))}"

    def to_json(self) -> dict[str, str]:
        return {"purpose": self.purpose, "command": self.command, "outcome": self.outcome.value}


class Diagnosis(NamedTuple):
    """A condition's reason and message. The message includes the remedies."""

    reason: str
    message: str
    remedies: tuple[Remedy, ...] = ()


def advise(reason: Reason, problem: str, *remedies: Remedy) -> Diagnosis:
    """A diagnosis with alternative remedies. Put the safest first: people run the first command shown."""
    return Diagnosis(reason, ". ".join([problem, *map(str, remedies)]), remedies)


class Advice(TypedDict, total=False):
    """`status.advice`. The CRD describes the fields."""

    remedies: list[dict[str, str]]
    recoverFrom: str
    appliedEntries: dict[str, int]
    adoptVolumes: str
    mayBeCopied: bool
