"""Finds out whether a caller will await its call, so that `either` can choose the sync or async client.

It finds the call in the caller's bytecode or syntax tree, and follows the result through variables,
containers and returns.  The answer is yes only if the caller's code makes it certain.  A false negative makes
``await`` raise TypeError after the call has run.  A false positive would be worse: the call would never run.
"""

import ast
import asyncio
import dis
import linecache
import re
from collections.abc import Iterator
from enum import Enum, auto
from functools import lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, getattr_static
from types import CodeType, FrameType
from typing import Final

from kvclient._compat.control_flow import Goals

__all__ = ["awaits_result", "drops_result"]


class _UseKind(Enum):
    AWAITED = auto()
    RETURNED = auto()


#: How the code uses a value.  A string names the object, such as a task group, whose method gets the value.
#: None is any other use.
_Use = _UseKind | str | None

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
#: The names of their parameters that take something to await.
_AWAITED_PARAMETERS: Final = ("arg", "coro", "coro_or_future", "cm", "fs", "fut", "future", "main")
#: Expressions that give an event loop or a task group.
_TASK_OWNER: Final = re.compile(r"(asyncio|uvloop)\.(TaskGroup|(get_running|get_event|new_event)_loop)\(\)")
#: Expressions whose value contains the values of their subexpressions.
_CONTAINERS: Final = (ast.List, ast.Tuple, ast.Set, ast.ListComp, ast.SetComp, ast.GeneratorExp)
#: Modules that call functions for a program, and never await their results.
_RUNNERS: Final = ("asyncio.events", "concurrent.futures.thread", "threading")
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Module)


def awaits_result(frame: FrameType | None) -> bool:
    """Return whether the result of the call that ``frame`` is making will be awaited."""
    while frame is not None:
        code = frame.f_code
        use = _use_at(code, code.co_filename, frame.f_lasti)
        if isinstance(use, str):
            return isinstance(
                _value_of(use, frame), asyncio.AbstractEventLoop | asyncio.TaskGroup | asyncio.Runner
            )
        if use is not _UseKind.RETURNED or code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
            return use is _UseKind.AWAITED
        frame = frame.f_back
    return False


def drops_result(frame: FrameType, method: str) -> bool:
    """Return whether the result of ``method`` is discarded by ``frame``, or only tested for truth.

    The result also counts as discarded if it is returned to a thread or event loop that runs a callback.
    """
    return _dropped_at(frame.f_code, frame.f_code.co_filename, frame.f_lasti) == method or _is_callback(frame)


def _is_callback(frame: FrameType | None) -> bool:
    while frame is not None and not frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
        if frame.f_globals.get("__name__") in _RUNNERS:
            return True
        if _use_at(frame.f_code, frame.f_code.co_filename, frame.f_lasti) is not _UseKind.RETURNED:
            break
        frame = frame.f_back
    return False


def _value_of(dotted_name: str, frame: FrameType) -> object:
    """Look a name up without running any of the program's code."""
    first, *rest = dotted_name.split(".")
    value = frame.f_locals.get(first, frame.f_globals.get(first))
    for name in rest:
        value = getattr_static(value, name, None)
    return value


@lru_cache(maxsize=4096)
def _use_at(code: CodeType, file: str, offset: int) -> _Use:
    if _is_awaited_at_once(code, offset):
        return _UseKind.AWAITED
    source, call = _call_at(code, file, offset)
    return source.use(call, frozenset(), is_collection=False) if call else None


@lru_cache(maxsize=4096)
def _dropped_at(code: CodeType, file: str, offset: int) -> str | None:
    if _is_awaited_at_once(code, offset):
        return None
    source, call = _call_at(code, file, offset)
    return call.func.attr if call and isinstance(call.func, ast.Attribute) and source.drops(call) else None


def _is_awaited_at_once(code: CodeType, offset: int) -> bool:
    """Check the bytecode for ``await call()``, the most common case.  This needs no source file."""
    later = (op.opname for op in dis.get_instructions(code) if op.offset > offset)
    return next(later, None) in _AWAITING_INSTRUCTIONS


def _call_at(code: CodeType, file: str, offset: int) -> "tuple[_Source, ast.Call | None]":
    # There is one position for each instruction, and an instruction has two bytes.
    _, line, _, column = list(code.co_positions())[offset // 2]
    source = _source("".join(linecache.getlines(file)))
    return source, source.calls.get((line, column))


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

    def drops(self, value: ast.AST) -> bool:
        parent = self._parents[value]
        if isinstance(parent, ast.BoolOp):
            return value is not parent.values[-1] or self.drops(parent)
        tests = [getattr(parent, "test", None), *getattr(parent, "ifs", ())]
        return isinstance(parent, ast.Expr | ast.UnaryOp) or value in tests

    def use(self, value: ast.AST, seen: frozenset[ast.AST], *, is_collection: bool) -> _Use:
        """Follow the value of an expression through containers and variables."""
        if value in seen:
            return None
        seen |= {value}
        match parent := self._parents[value]:
            case ast.Await() | ast.AsyncFor():
                return _UseKind.AWAITED
            case ast.comprehension(is_async=1, iter=iterable) if iterable is value:
                return _UseKind.AWAITED
            case ast.withitem() if isinstance(self._parents[parent], ast.AsyncWith):
                return _UseKind.AWAITED
            case ast.Return() | ast.Lambda():
                return _UseKind.RETURNED
            case ast.Call(func=ast.Attribute(target, "append" | "add" | "extend")):
                return self._use_of_variable(target, seen, is_collection=True)
            case ast.Call(func=function) if function is not value:
                return self._use_as_argument(parent, value)
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                return self._use_of_variable(target, seen, is_collection=is_collection)
            case ast.AugAssign(target=target) if is_collection:
                return self._use_of_variable(target, seen, is_collection=True)
            case ast.For(target=target) if is_collection:
                return self._use_of_variable(target, seen, is_collection=False)
            case ast.IfExp() | ast.Starred() | ast.keyword() if not self.drops(value):
                return self.use(parent, seen, is_collection=is_collection)
        return self.use(parent, seen, is_collection=True) if isinstance(parent, _CONTAINERS) else None

    def _use_as_argument(self, call: ast.Call, argument: ast.AST) -> _Use:
        name = self._full_name(call.func)
        positional = call.args if name == "asyncio.gather" else call.args[:1]
        if argument not in positional and getattr(argument, "arg", None) not in _AWAITED_PARAMETERS:
            return None
        if name in _AWAITING_FUNCTIONS or name.endswith((".run_until_complete", ".enter_async_context")):
            return _UseKind.AWAITED
        if not isinstance(call.func, ast.Attribute) or call.func.attr not in ("create_task", "run"):
            return None
        # Synchronous job queues have methods of these names too.
        owner = call.func.value
        origins = [part for store in self._mentions(owner, ast.Store) for part in self._siblings(store)]
        is_known = any(_TASK_OWNER.fullmatch(self._full_name(node)) for node in [owner, *origins])
        return _UseKind.AWAITED if is_known else ast.unparse(owner)

    def _use_of_variable(self, variable: ast.expr, seen: frozenset[ast.AST], *, is_collection: bool) -> _Use:
        if (assignments := self._reassignments(variable, is_collection=is_collection)) is None:
            return None
        reads = self._mentions(variable, ast.Load)
        uses = {read: use for read in reads if (use := self.use(read, seen, is_collection=is_collection))}
        for use in sorted(set(uses.values()), key=lambda use: use is not _UseKind.AWAITED):
            nodes = {read for read in uses if uses[read] == use}
            goals = Goals(nodes, ast.unparse(variable) if is_collection else None, assignments)
            # One method may set an attribute, and another await it.
            other_scopes = {self._scope(read) for read in nodes} - {self._scope(variable)}
            if goals.are_reached(self._code_after(variable)) or any(
                goals.are_reached([f]) for f in other_scopes
            ):
                return use
        return None

    def _reassignments(self, variable: ast.expr, *, is_collection: bool) -> set[ast.AST] | None:
        """Return the statements that may replace the variable's value, or None if their order is unknown."""
        stores = self._mentions(variable, ast.Store)
        if len(stores) == 1:
            return set()
        statements = {self._parents[store] for store in stores}
        scopes = {self._scope(node) for node in stores + self._mentions(variable, ast.Load)}
        are_plain = all(isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign) for node in statements)
        if not (statements and are_plain and len(scopes) == 1):
            return None
        return {node for node in statements if not (is_collection and isinstance(node, ast.AugAssign))}

    def _code_after(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yield the statements that follow ``node`` in its block, and in the blocks around that."""
        while not isinstance(node, _SCOPES):
            parent = self._parents[node]
            if isinstance(parent, ast.For) and node is parent.target:
                yield from parent.body
            for _, block in ast.iter_fields(parent):
                if isinstance(node, ast.stmt) and isinstance(block, list) and node in block:
                    yield from block[block.index(node) + 1 :]
            if isinstance(parent, ast.Try) and node in parent.body:
                yield from parent.orelse + parent.finalbody
            node = parent

    def _mentions(self, variable: ast.expr, context: type[ast.expr_context]) -> list[ast.AST]:
        nodes = ast.walk(self._scope(variable)) if isinstance(variable, ast.Name) else self._parents
        named = (node for node in nodes if isinstance(node, ast.Name | ast.Attribute))
        name = ast.unparse(variable)
        return [node for node in named if isinstance(node.ctx, context) and ast.unparse(node) == name]

    def _siblings(self, node: ast.AST) -> Iterator[ast.AST]:
        return ast.iter_child_nodes(self._parents[node])

    def _scope(self, node: ast.AST) -> ast.AST:
        return node if isinstance(node, _SCOPES) else self._scope(self._parents[node])

    def _full_name(self, expression: ast.AST) -> str:
        return re.sub(r"^\w+", lambda first: self._imported.get(first[0], first[0]), ast.unparse(expression))


_source: Final = lru_cache(maxsize=4)(_Source)
