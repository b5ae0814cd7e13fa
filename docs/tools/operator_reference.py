"""The rows of the operator's tables: conditions, reasons, labels and annotations."""

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import ModuleType

from kvoperator.model import names, reasons
from kvoperator.model.conditions import ConditionType, Trait

__all__ = ["conditions_page", "labels_page"]

_Table = Callable[[Sequence[str], Iterable[Sequence[str]]], Iterator[str]]
_EFFECTS = {Trait.REQUIRED: "Ready is False", Trait.WARNS: "Ready shows the reason"}
_CONDITIONS = """# Conditions and reasons

The column `STATUS` of `kubectl get` is the reason of the condition `Ready`. Its message names the cause,
and often [a command](../guides/runbook.md#follow-the-advice). A KVUser has `Ready`, and from its first
rotation on `Progressing`. A KVSnapshot has only `Ready`, whose reason is its phase.

## Conditions

`Ready` first reports what is wrong with the members. Of several other problems, it shows the first one
in this table.
"""
_REASONS = """
## Reasons

Each reason has one severity. A cluster has that of Ready's reason, or a worse one while it is `Degraded`.

| severity | meaning | Argo CD | alert |
| --- | --- | --- | --- |
| fine | Nothing is wrong, or you asked for it. | Healthy | |
| in progress | It normally ends by itself. | Progressing until Ready | after an hour |
| needs a person | Manual intervention is required. | Degraded | yes |
| broken | Something doesn't work. The operator keeps trying. | Degraded | yes |

A pod may wait for its node, and then for its volume and image, for `spec.progressDeadlineSeconds` each.
A failure to create, pull or start it shows in the message at once. It becomes the reason after two minutes,
or after the fourth crash."""


def conditions_page(table: _Table) -> Iterator[str]:
    yield _CONDITIONS
    rows = (
        (f"`{kind}`", kind.meaning, "".join(text for trait, text in _EFFECTS.items() if trait in kind.traits))
        for kind in ConditionType
    )
    yield from table(("condition", "True means", "if it reports a problem"), rows)
    yield _REASONS
    for title, words in _groups(reasons, r'(?m)^    [A-Z_]+ = \(?"([A-Z]\w+)"'):
        yield f"\n### {title.partition(',')[0]}\n"
        rows = (
            (f"`{one}`", one.severity, one.meaning, re.sub("kubectl .*", r"`\g<0>`", one.remedy))
            for one in map(reasons.Reason, words)
        )
        yield from table(("reason", "severity", "meaning", "what to do"), rows)


def labels_page(table: _Table) -> Iterator[str]:
    yield "# Labels and annotations\n"
    yield "Don't change those that the operator keeps. They last as long as their objects, unless noted."
    for title, found in _groups(names, r'(\w+): Final = f"{GROUP}/(.+)"\n"""([^"]+)"""'):
        yield f"\n## {title}\n"
        rows = (
            (f"`{names.GROUP}/{key}`", "label" if name.startswith("LABEL") else "annotation", meaning)
            for name, key, meaning in found
        )
        yield from table(("key", "kind", "meaning"), rows)


def _groups(module: ModuleType, row: str) -> Iterator[tuple[str, list]]:
    """A comment on a line of its own is the title of the rows below it."""
    _, *parts = re.split(r"(?m)^ *# ([A-Z].*)$", inspect.getsource(module))
    for title, text in zip(parts[::2], parts[1::2], strict=True):
        yield title, re.findall(row, text)
