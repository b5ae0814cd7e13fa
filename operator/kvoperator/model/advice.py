"""Remedies: the commands that the operator suggests, each with the outcome that it promises.

Condition messages and `status.advice` are built from the same `Remedy`. In tests, a simulated administrator
runs its command.
"""

import re
import shlex
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, TypedDict

from kvoperator.model import names
from kvoperator.model.messages import WITHOUT_PLUGIN
from kvoperator.model.reasons import Reason

__all__ = ["Advice", "Diagnosis", "Outcome", "Remedy", "advise", "as_word"]

_PLUGIN_VERBS: Final = {
    names.ANNOTATION_ADOPT_VOLUMES: ("adopt", False),
    names.ANNOTATION_DETACH_FROM: ("detach", True),
    names.ANNOTATION_RECOVER_FROM: ("recover", True),
    names.ANNOTATION_REPLACE_MEMBER: ("replace", True),
    names.ANNOTATION_RETRY: ("retry-upgrade", False),
}
"""The commands of `kubectl kv` that set these annotations, and whether they name a member."""


def as_word(text: object) -> str:
    """Somebody else's text as one argument of a command. It can't span lines, or be taken for an option."""
    return shlex.quote(re.sub(r"^-|[^!-~]", "_", str(text)))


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

    @property
    def plugin_command(self) -> str:
        """The equivalent `kubectl kv` command, if any. It asks for confirmation before it discards data."""
        match shlex.split(self.command):
            case ["kubectl", "annotate", "kvcluster", cluster, request, "-n", namespace, *flags]:
                annotation, _, value = request.partition("=")
                if annotation in _PLUGIN_VERBS and "&&" not in flags:
                    verb, names_member = _PLUGIN_VERBS[annotation]
                    subject = as_word(value.partition("/")[0]) if names_member else cluster
                    return f"kubectl kv {verb} {subject} -n {namespace}"
        return ""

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
    otherRemedies: list[dict[str, str]]
    recoverFrom: str
    appliedEntries: dict[str, int]
    adoptVolumes: str
    mayBeCopied: bool
