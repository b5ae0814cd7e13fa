"""The tables are complete, and nothing is declared beside them."""

import ast
import re
from pathlib import Path
from typing import get_args, get_origin, get_type_hints

import kvoperator
import yaml
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.modes.table import MODES
from kvoperator.model import names
from kvoperator.model.conditions import ConditionType
from kvoperator.model.reasons import Reason
from kvoperator.model.sections import Sections
from kvtest.documents import ROOT

FOLDER = Path(kvoperator.__file__).parent
SOURCES = {str(path.relative_to(FOLDER)): path.read_text() for path in FOLDER.rglob("*.py")}


def test_every_reason_has_a_meaning_and_every_problem_a_remedy() -> None:
    assert [one for one in Reason if not one.meaning or (one.severity.is_problem and not one.remedy)] == []


def test_every_mode_has_a_row_and_is_in_the_readme() -> None:
    assert set(MODES) == set(Mode)
    assert [mode for mode in Mode if f"| {mode} |" not in (ROOT / "operator/README.md").read_text()] == []


def readme_section(title: str) -> str:
    return (ROOT / "operator/README.md").read_text().split(f"### {title}")[1].split("###")[0]


def test_the_readme_lists_the_rules_of_scaling_and_storage() -> None:
    rules = {f"{rule.__module__.split('.')[-1]}.{rule.__name__}" for rule in MODES[Mode.SERVING].rules}
    listed = set(re.findall(r"`(\w+\.\w+)`(?=.* \| )", readme_section("Operations")))
    needed = {rule for rule in rules if rule.startswith(("membership", "learners", "resize", "new_volumes"))}
    assert needed - {"membership.wait_for_members"} <= listed <= rules


def test_the_readme_names_all_remembered_sections_and_only_modules_that_exist() -> None:
    text = readme_section("What the operator remembers")
    assert [name for name in get_type_hints(Sections) if f"`{name}`" not in text] == []
    modules = re.findall(r"`(\w+/[\w/]+)`", text)
    assert [name for name in modules if not any(re.search(f"{name}[./]", path) for path in SOURCES)] == []


def test_every_label_and_annotation_is_in_the_table() -> None:
    used = {key for text in SOURCES.values() for key in re.findall(r'GROUP}/([\w-]+)"', text)} - {"unused"}
    assert [key for key in used if f"{names.GROUP}/{key}" not in vars(names).values()] == []


def test_one_module_deletes_volumes() -> None:
    assert [name for name, text in SOURCES.items() if re.search(r"DeleteClaim\((?!\))", text)] == [
        "cluster/plan/steps/volumes.py"
    ]


def test_the_crd_has_the_sections_and_room_for_all_conditions() -> None:
    crd = yaml.load((ROOT / "crds/kvclusters.kvcluster.dev.yaml").read_text(), yaml.CSafeLoader)
    (version,) = (one for one in crd["spec"]["versions"] if one["name"] == names.VERSION)
    status = version["schema"]["openAPIV3Schema"]["properties"]["status"]["properties"]
    assert len(ConditionType) <= status["conditions"]["maxItems"]
    kinds = {str: "string", int: "integer", list: "array", dict: "object"}
    for name, section in get_type_hints(Sections).items():
        schema = status[name]
        if get_origin(section) is dict:
            schema, section = schema["additionalProperties"], get_args(section)[1]
        for key, kind in get_type_hints(section).items():
            assert schema["properties"][key]["type"] == kinds[get_origin(kind) or kind], key


def complexity(function: ast.AST) -> int:
    """The cyclomatic complexity. Unlike ruff's, it counts `and`, `or` and comprehensions."""
    branches = (
        ast.If,
        ast.IfExp,
        ast.For,
        ast.AsyncFor,
        ast.While,
        ast.ExceptHandler,
        ast.match_case,
        ast.Assert,
    )
    nodes = list(ast.walk(function))
    return (
        1
        + sum(isinstance(node, branches) for node in nodes)
        + sum(len(node.values) - 1 for node in nodes if isinstance(node, ast.BoolOp))
        + sum(len(node.ifs) + 1 for node in nodes if isinstance(node, ast.comprehension))
    )


def test_no_new_function_has_a_complexity_above_15() -> None:
    """Lower the count when you split one of those that are left outside the planner."""
    found = [
        f"{name}:{node.name}"
        for name, text in SOURCES.items()
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and complexity(node) > 15
    ]
    assert [name for name in found if name.startswith("cluster/plan/")] == []
    assert len(found) <= 42, found
