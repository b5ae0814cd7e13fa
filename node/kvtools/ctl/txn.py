"""txn: read comparisons and two lists of requests from standard input, in etcdctl's syntax."""

import sys
from collections.abc import Iterator
from typing import Final

import click

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError, say, session
from kvtools.ctl.stdin import read_line, remaining_lines
from kvtools.ctl.txn_grammar import TransactionText, parse_compare, parse_operation
from kvtools.output.printer import TxnViews
from kvtools.output.stdout import echo

__all__ = ["txn"]

_EXIT_INVALID_INPUT: Final = 3


@click.command("txn", cls=KvctlCommand)
@click.option(
    "-i",
    "--interactive",
    is_flag=True,
    help="Prompt for each block, even if standard input is not a terminal.",
)
def txn(interactive: bool) -> None:
    """Read a transaction from standard input and run it.

    It has three blocks of lines, and an empty line after each: comparisons, requests to run if all
    comparisons are true, and requests to run otherwise.  For example:

    \b
      mod("key1") > "0"
    \b
      put key1 "overwritten"
    \b
      put key1 "created"
      get --prefix ""
    """
    from kvnode.pb import rpc_pb2

    try:
        text = _read(is_prompting=interactive or sys.stdin.isatty())
    except ValueError as error:
        raise CommandFailedError(str(error), exit_code=_EXIT_INVALID_INPUT) from None
    request = rpc_pb2.TxnRequest(
        compare=text.compares,
        success=[operation.request for operation in text.success],
        failure=[operation.request for operation in text.failure],
    )
    response = session().run(lambda client: client.txn(request.compare, request.success, request.failure))
    views = TxnViews(
        success=[operation.view for operation in text.success],
        failure=[operation.view for operation in text.failure],
    )
    session().printer().txn(response, views)


def _read(*, is_prompting: bool) -> TransactionText:
    def prompt(text: str) -> None:
        if is_prompting:
            echo(text)

    if is_prompting:
        say("End each block with an empty line. `kvctl help txn` has an example.")
    prompt("compares:")
    compares = [parse_compare(line) for line in _block()]
    prompt("success requests (get, put, del):")
    success = [parse_operation(line, is_etcdctl=bool(session().etcd_name)) for line in _block()]
    prompt("failure requests (get, put, del):")
    failure = [parse_operation(line, is_etcdctl=bool(session().etcd_name)) for line in _block()]
    if rest := remaining_lines():
        raise ValueError(
            f"{rest[0]!r} comes after the end of the transaction, so nothing was run."
            " Each empty line ends one of the three blocks; check for an extra one"
        )
    return TransactionText(compares=compares, success=success, failure=failure)


def _block() -> Iterator[str]:
    """Yield the lines before the next empty line.

    Raises:
        ValueError: The input ends before the empty line, so the transaction is incomplete.
    """
    for line in iter(read_line, None):
        if not line:
            return
        yield line
    raise ValueError("the input ended before the empty line that ends a block")
