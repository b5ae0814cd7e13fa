"""The page about the Python API: examples, and then signatures and docstrings as the source has them."""

import ast
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import kvclient
from kvclient import aio, sync, txn
from kvtools import local

__all__ = ["python_api", "stubs_of"]

_VALUES = (
    "Record",
    "Change",
    "TxnResult",
    "Credentials",
    "TlsConfig",
    "KeyRange",
    "prefix",
    "from_key",
    "everything",
)


def python_api(entry: Callable[[str, Any], Iterator[str]] | None = None) -> Iterator[str]:
    """``entry`` describes one public name. By default, it gives Markdown that is readable in a checkout."""
    entry = entry or _entry
    yield Path(__file__).with_suffix(".txt").read_text().rstrip()
    yield "\n<!-- fmt:off -->"  # ruff would format the methods below as if they were a module
    values = [f"kvclient.{name}" for name in (*_VALUES, "ConnectionOptions")]
    for title, paths in (
        ("The synchronous client", _exports(sync)),
        ("The client for asyncio", _exports(aio)),
        ("Values and options", values),
        ("Parts of transactions", _exports(txn)),
        ("Local clusters", _exports(local)),
    ):
        yield f"\n## {title}"
        for path in paths:
            yield from entry(path, pkgutil.resolve_name(path))
    yield "\n## The rest of etcd's API"
    for name, calls in sorted(vars(aio.Client()).items()):
        if not name.startswith("_"):
            yield from entry(f"kvclient.aio.Client.{name}", type(calls))
    yield "\n## Errors\n\n| error | meaning |\n|---|---|"
    for name in kvclient.__all__:
        if name.endswith("Error"):
            yield f"| `{name}` | {inspect.getdoc(getattr(kvclient, name)).splitlines()[0]} |"


def _exports(module: Any) -> list[str]:
    return [f"{module.__name__}.{name}" for name in sorted(module.__all__, key="Client".__ne__)]


def _entry(path: str, thing: Any) -> Iterator[str]:
    if inspect.isfunction(thing):
        yield f"\n### {path}\n\n```py\n{_stub(*_parsed(thing))}\n```"
    elif inspect.isclass(thing):
        text = re.sub(r"(?m)^(\w+:)\n", r"\1\n\n", inspect.getdoc(thing) or "")
        yield f"\n### {path}\n\n{text}\n\n```py\n" + "\n\n".join(stubs_of(thing).values()) + "\n```"


def stubs_of(thing: type) -> dict[str, str]:
    """The public members of a class, with their signatures and docstrings."""
    stubs: dict[str, str] = {}
    for base in reversed(thing.__mro__):
        if base.__module__.startswith("kv"):
            stubs |= _members(base)
    # The client makes these objects itself.
    is_made = thing.__module__.endswith((".leases", "._settings", "._view", "registration"))
    if is_made or re.search(r"\b(Runner|Connections)\b", stubs.get("__init__", "")):
        stubs.pop("__init__", None)
    return stubs


def _members(kind: type) -> Iterator[tuple[str, str]]:
    node, lines = _parsed(kind)
    for each, following in zip(node.body, [*node.body[1:], None], strict=True):
        if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
            if not each.name.startswith("_") or each.name in ("__init__", "__call__"):
                yield each.name, _stub(each, lines)
        elif isinstance(each, ast.Assign) and ast.unparse(each.value).startswith("blocking("):
            name = each.targets[0].id
            yield name, _method_stub(inspect.unwrap(getattr(kind, name)))
        elif isinstance(each, ast.AnnAssign) and hasattr(kind, "__dataclass_fields__"):
            first = each.lineno - 1 - ("#:" in lines[each.lineno - 2])
            last = following if isinstance(following, ast.Expr) else each
            yield each.target.id, textwrap.dedent("\n".join(lines[first : last.end_lineno]))


def _method_stub(method: Any) -> str:
    """The synchronous form of an asynchronous method."""
    source = textwrap.dedent(inspect.getsource(method)).removeprefix("async ")
    return _stub(ast.parse(source).body[0], source.splitlines())


def _parsed(thing: Any) -> tuple[Any, list[str]]:
    source = inspect.getsource(thing)
    return ast.parse(source).body[0], source.splitlines()


def _stub(function: ast.FunctionDef | ast.AsyncFunctionDef, lines: list[str]) -> str:
    marks = [f"@{each.id}\n" for each in function.decorator_list if isinstance(each, ast.Name)]
    last = function.body[0] if ast.get_docstring(function) else function.returns
    text = textwrap.dedent("\n".join(lines[function.lineno - 1 : last.end_lineno]))
    return "".join(marks) + text + " ..." * text.endswith(":")
