"""Parses the lines of a transaction, in etcdctl's syntax.

A comparison is ``target("key") sign "value"``.  The target is mod, create, version, value or lease; the first
four have short forms.  A request is a ``get``, ``put`` or ``del`` command with the same options as on the
command line.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

import click
from kvclient.txn import Sign, compare_create, compare_lease, compare_mod, compare_value, compare_version
from kvnode.pb import rpc_pb2

from kvtools.ctl import kv
from kvtools.ctl.key_requests import put_fields, range_fields
from kvtools.ctl.unused import check_global_options
from kvtools.ctl.values import BLANKS, split_words, unquote
from kvtools.output.printer import RangeView

__all__ = ["Operation", "TransactionText", "parse_compare", "parse_operation"]

_COMPARE = re.compile(
    r"""
    (?P<target>\w+) \s* \( \s*
    (?P<key> "(?:[^"\\]|\\.)*" | [^)"]* )
    \s* \) \s*
    (?P<sign> != | [=<>] ) (?![=<>]) \s*
    (?P<value> "(?:[^"\\]|\\.)*" | [^\s"]\S* )
    \s*
    """,
    re.VERBOSE | re.ASCII,
)


@dataclass(frozen=True, slots=True)
class Operation:
    """A request, and how to print its response."""

    request: rpc_pb2.RequestOp
    view: RangeView


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionText:
    """A whole transaction."""

    compares: Sequence[rpc_pb2.Compare]
    success: Sequence[Operation]
    failure: Sequence[Operation]


def parse_compare(line: str) -> rpc_pb2.Compare:
    """Parse a comparison.

    Raises:
        ValueError: The line is malformed; the message quotes the line.
    """
    match = _COMPARE.fullmatch(line.strip(BLANKS))
    if match is None:
        raise ValueError(f'malformed comparison {line!r}; a valid one is: mod("key") > "0"')
    key, value = _literal(match["key"]), _literal(match["value"])
    sign = cast(Sign, match["sign"])
    match match["target"]:
        case "ver" | "version":
            return compare_version(key, sign, _number(value, 10, line))
        case "c" | "create":
            return compare_create(key, sign, _number(value, 10, line))
        case "m" | "mod":
            return compare_mod(key, sign, _number(value, 10, line))
        case "val" | "value":
            return compare_value(key, sign, value)
        case "lease":
            # Hexadecimal, like lease IDs everywhere else.
            return compare_lease(key, sign, _number(value, 16, line))
    raise ValueError(f"unknown target {match['target']!r} in {line!r}")


def parse_operation(line: str, *, is_etcdctl: bool = False) -> Operation:
    """Parse a get, put or del request.

    Raises:
        ValueError: The line is malformed; the message quotes the line.
    """
    words = split_words(line)
    if not words:
        raise ValueError("empty request")
    name, arguments = words[0], words[1:]
    commands = {"get": kv.get, "put": kv.put, "del": kv.delete}
    if name not in commands:
        raise ValueError(f"unknown request {name!r} in {line!r}: use get, put or del")
    try:
        # No parent context, because only the request's own options apply inside a transaction.
        # --help would end kvctl with status 0, without running the transaction.
        ctx = commands[name].make_context(name, list(arguments), help_option_names=[])
        check_global_options(ctx)
        params = ctx.params
        match name:
            case "get":
                op = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(**range_fields(params)))
                return Operation(op, kv.range_view(params))
            case "put":
                op = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(**put_fields(params)))
                return Operation(op, RangeView())
            case _:
                op = rpc_pb2.RequestOp(request_delete_range=kv.delete_request(params, is_etcdctl=is_etcdctl))
                return Operation(op, RangeView())
    except click.UsageError as error:
        raise ValueError(f"{error.format_message()} (in {line!r})") from None


def _literal(text: str) -> str:
    return unquote(text) if text.startswith('"') else text.strip(BLANKS)


def _number(text: str, base: int, line: str) -> int:
    try:
        number = int(text, base)
    except ValueError:
        raise ValueError(f"{text!r} is not a number, in {line!r}") from None
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError(f"{text!r} does not fit in 64 bits, in {line!r}")
    return number
