"""No guard takes an action for harmless only because it doesn't know it."""

import ast
import inspect
from pathlib import Path
from typing import get_args

import kvoperator
import pytest
from kvoperator.cluster.plan.steps import evidence
from kvoperator.model.actions import Action, needs_recheck


def test_every_default_case_is_unreachable() -> None:
    for path in Path(kvoperator.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.match_case) and ast.unparse(node.pattern) == "_":
                assert ast.unparse(node.body[0]).startswith("assert_never("), f"{path}:{node.pattern.lineno}"


@pytest.mark.parametrize("guard", [needs_recheck, evidence._problem])
def test_a_guard_names_every_action(guard) -> None:
    patterns = (one for one in ast.walk(ast.parse(inspect.getsource(guard))) if type(one) is ast.MatchClass)
    assert {ast.unparse(one.cls) for one in patterns} == {kind.__name__ for kind in get_args(Action)}
