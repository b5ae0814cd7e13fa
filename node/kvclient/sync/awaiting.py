"""Finds out whether a caller is going to await the result of its call; `either` says why.

The answer is yes only if the caller's code shows it.  A wrong no makes ``await`` raise TypeError after the
call has run.  A wrong yes would be worse: the call would never run, and nobody would get an error.
"""

import ast
import dis
import linecache
from collections.abc import Iterator
from functools import lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from types import CodeType, FrameType
from typing import Final, Literal

__all__ = ["awaits_result"]

_Use = Literal["awaited", "returned"]

_AWAITING_INSTRUCTIONS: Final = ("GET_AWAITABLE", "BEFORE_ASYNC_WITH", "GET_AITER")
#: Functions whose arguments are awaited.
_AWAITING_FUNCTIONS: Final = (
    "anext",
    "asyncio.as_completed",
    "asyncio.create_task",
    "asyncio.ensure_future",
    "asyncio.gather",
    "asyncio.run",
    "asyncio.run_coroutine_threadsafe",
    "asyncio.shield",
    "asyncio.wait",
    "asyncio.wait_for",
    "uvloop.run",
)
#: Expressions whose value is, or contains, the value of a part.
_CONTAINERS: Final = (ast.List, ast.Tuple, ast.Set, ast.Starred, ast.keyword)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.GeneratorExp)
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Module)


def awaits_result(frame: FrameType | None) -> bool:
    """Return whether the result of the call that ``frame`` is making will be awaited."""
    while frame is not None:
        code = frame.f_code
        uses = _uses_at(code, code.co_filename, frame.f_lasti)
        if "awaited" in uses:
            return True
        if "returned" not in uses or code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
            return False
        frame = frame.f_back
    return False


@lru_cache(maxsize=4096)
def _uses_at(code: CodeType, file: str, offset: int) -> frozenset[_Use]:
    # The instructions answer the most common case, even if there is no source.
    after = next((each for each in dis.get_instructions(code) if each.offset > offset), None)
    if after is not None and after.opname in _AWAITING_INSTRUCTIONS:
        return frozenset({"awaited"})
    _, line, _, column = list(code.co_positions())[offset // 2]
    source = _source("".join(linecache.getlines(file)))
    call = source.calls.get((line, column))
    return frozenset(() if call is None else source.uses(call, set()))


class _Source:
    """The syntax tree of a file."""

    def __init__(self, text: str) -> None:
        try:
            nodes = list(ast.walk(ast.parse(text)))
        except (SyntaxError, ValueError):  # The file has changed since it was imported.
            nodes = []
        self.calls = {(n.end_lineno, n.end_col_offset): n for n in nodes if isinstance(n, ast.Call)}
        self._parents = {child: node for node in nodes for child in ast.iter_child_nodes(node)}
        self._imported = {
            alias.asname or alias.name: f"{node.module}.{alias.name}"
            if isinstance(node, ast.ImportFrom)
            else alias.name
            for node in nodes
            if isinstance(node, ast.Import | ast.ImportFrom)
            for alias in node.names
        }

    def uses(self, value: ast.AST, seen: set[ast.AST]) -> Iterator[_Use]:
        """Follow the value of an expression through containers and variables."""
        if value in seen:
            return
        seen.add(value)
        match parent := self._parents[value]:
            case ast.Await() | ast.AsyncFor() | ast.comprehension(is_async=1):
                yield "awaited"
            case ast.withitem() if isinstance(self._parents[parent], ast.AsyncWith):
                yield "awaited"
            case ast.Return() | ast.Lambda():
                yield "returned"
            case ast.Call(func=function) if function is not value:
                if self._awaits_arguments(function):
                    yield "awaited"
                elif isinstance(function, ast.Attribute) and function.attr in ("append", "add", "extend"):
                    yield from self._variable_uses(function.value, seen)
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                yield from self._variable_uses(target, seen)
            case ast.For(target=target):
                yield from self._variable_uses(target, seen)
            case ast.IfExp(test=test) if test is not value:
                yield from self.uses(parent, seen)
            case _ if isinstance(parent, _CONTAINERS + _COMPREHENSIONS):
                yield from self.uses(parent, seen)

    def _awaits_arguments(self, function: ast.expr) -> bool:
        first, dot, rest = ast.unparse(function).partition(".")
        name = self._imported.get(first, first) + dot + rest
        owner, _, method = name.rpartition(".")
        if method == "create_task" and owner and name not in _AWAITING_FUNCTIONS:
            # An event loop or a task group, but not the method of a synchronous job queue.
            return "loop" in owner or isinstance(self._around(function, _SCOPES), ast.AsyncFunctionDef)
        return name in _AWAITING_FUNCTIONS or method in ("run_until_complete", "enter_async_context")

    def _around(self, node: ast.AST, kinds: tuple[type, ...]) -> ast.AST:
        while not isinstance(node, kinds):
            node = self._parents[node]
        return node

    def _variable_uses(self, variable: ast.expr, seen: set[ast.AST]) -> Iterator[_Use]:
        scope = self._around(variable, _SCOPES if isinstance(variable, ast.Name) else (ast.Module,))
        name = ast.unparse(variable)
        nodes = [node for node in ast.walk(scope) if isinstance(node, ast.Name | ast.Attribute)]
        mentions = [node for node in nodes if ast.unparse(node) == name]
        reads = [node for node in mentions if isinstance(node.ctx, ast.Load)]
        # With a second assignment, the awaited value might be the other one.
        if len(mentions) - len(reads) == 1:
            for read in reads:
                yield from self.uses(read, seen)


_source: Final = lru_cache(maxsize=4)(_Source)
