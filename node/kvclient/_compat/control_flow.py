"""Finds out from a syntax tree whether every path through a function awaits a variable.

`awaiting` uses this for code such as ``result = kv.get(key)``, where ``await result`` comes later.  The check
walks the following statements in order.  Each yields True (the variable is certainly awaited), False (some
path misses the ``await``) or None (undecided, so look at the next statement).
"""

import ast
import re
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass

__all__ = ["Goals"]


@dataclass(frozen=True, slots=True)
class Goals:
    """The expressions that await a variable."""

    nodes: Set[ast.AST]
    #: The variable's name, if it holds a list of coroutines.  A test such as ``if len(batch) > 100:`` is
    #: assumed only to postpone the ``await``, so it is enough that one of its branches awaits the list.
    collection: str | None
    #: The statements that reassign the variable.
    assignments: Set[ast.AST]

    def are_reached(self, code: Iterable[ast.AST]) -> bool | None:
        """Return True if every path through ``code`` reaches one of ``nodes``.

        Return False if some path reassigns the variable or jumps away first, and None if ``code`` doesn't
        decide.
        """
        return next((found for node in code if (found := self._reached_in(node)) is not None), None)

    def _reached_in(self, node: ast.AST) -> bool | None:
        if node in self.nodes:
            return True
        if node in self.assignments:
            return bool(self.are_reached(ast.iter_child_nodes(node)))
        match node:
            case ast.If(test, body, orelse):
                return self._reached_in(test) or self._reached_in_all(test, body, orelse)
            case ast.IfExp(test, first, second):
                return self._reached_in(test) or self._reached_in_all(test, [first], [second])
            case ast.Match(subject, cases):
                return self._reached_in(subject) or self._reached_in_all(subject, cases, [])
            case ast.BoolOp(values=values):
                return self._reached_in(values[0])
            case ast.Try(body, handlers, orelse, finalbody):
                # `try: await result` with `except TypeError` is a way to accept both kinds of results.
                catches_type_error = any(
                    handler.type and ast.unparse(handler.type) == "TypeError" for handler in handlers
                )
                found = None if catches_type_error else self.are_reached([*finalbody, *body, *orelse])
                return self._skip(node) if found is None else found
            case ast.Return() | ast.Continue() | ast.Break() | ast.Raise():
                return bool(self.are_reached(ast.iter_child_nodes(node)))
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.For() | ast.AsyncFor() | ast.While():
                # Jumps and raises inside a nested function or a loop say nothing about the code after it.
                if self.nodes.isdisjoint(ast.walk(node)):
                    return self._skip(node)
        return self.are_reached(ast.iter_child_nodes(node))

    def _skip(self, node: ast.AST) -> bool | None:
        """Step over ``node``: return False if it may reassign the variable, and otherwise None."""
        return None if self.assignments.isdisjoint(ast.walk(node)) else False

    def _reached_in_all(self, test: ast.expr, *branches: Sequence[ast.AST]) -> bool | None:
        # Ignore branches that end in `raise`, as guard clauses do, unless all branches end that way.
        non_raising = [branch for branch in branches if not (branch and isinstance(branch[-1], ast.Raise))]
        found = [self.are_reached(branch) for branch in non_raising or branches]
        name = re.escape(self.collection or "")
        if name and re.fullmatch(rf"(not )?({name}|len\({name}\).*)", ast.unparse(test)):
            return any(found) or None
        return False if False in found else all(found) or None
