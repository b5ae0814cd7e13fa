"""Prints the operator's decisions on simulated days, for ``make hunt NAME=same-plans``."""

import asyncio
import json
import logging
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import fields
from typing import Any
from unittest import mock

from kvoperator.cluster import reconcile
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.planner import Plan
from kvoperator.model.names import ANNOTATION_QUOTA
from kvtest.operator.admin import spend_day

_LEFT_OUT = {"message", "why", "refusal", "purpose", "resource_version", "manifest"}
"""Wording decides nothing, and a whole manifest has random keys and their hashes."""
_IN_MANIFESTS = {"replicas", "image", "storage", "storageClassName", "nodeAffinity", ANNOTATION_QUOTA}


@contextmanager
def recorded_plans() -> Iterator[list[str]]:
    """Collect one line for each plan that the operator makes."""
    lines, plan = [], reconcile.plan

    def record(context: Context, *arguments: Any) -> Plan:
        made = plan(context, *arguments)
        lines.append(_line(context, made))
        return made

    with mock.patch.object(reconcile, "plan", record):
        yield lines


def _line(context: Context, made: Plan) -> str:
    action = made.action and {field.name: getattr(made.action, field.name) for field in fields(made.action)}
    conditions = [f"{each.type}={each.status}/{each.reason}" for each in made.status.conditions]
    decided = {
        "reason": made.reason,
        type(made.action).__name__: action,
        "applies": list(_settings(getattr(made.action, "manifest", None))),
        "template": list(_settings(context.wanted_workload)),
        "lanes": {lane: change.subject for lane, change in sorted(made.changes.items())},
        "status": made.status.to_json() | {"conditions": conditions},
    }
    return json.dumps(_pruned(decided))


def _pruned(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _pruned(inner) for key, inner in value.items() if key not in _LEFT_OUT}
    return list(map(_pruned, value)) if isinstance(value, list | tuple) else value


def _settings(value: Any) -> Iterator[str]:
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from [f"{key}={inner}"] if key in _IN_MANIFESTS else _settings(inner)
    elif isinstance(value, list | tuple):
        for inner in value:
            yield from _settings(inner)


if __name__ == "__main__":
    logging.disable()
    for seed in range(int(sys.argv[1])):
        with recorded_plans() as plans:
            asyncio.run(spend_day(seed))
        print(*(f"seed {seed}: {line}" for line in plans), sep="\n")
