"""get, put, del and compaction."""

import sys
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click
from kvnode.pb import rpc_pb2

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.empty_values import all_keys_option, chosen_key
from kvtools.ctl.key_requests import SORT_TARGETS, delete_fields, put_fields, range_fields
from kvtools.ctl.session import say, session
from kvtools.ctl.values import LEASE_ID, REVISION, TIME, TTL
from kvtools.output.go_text import quoted
from kvtools.output.printer import AnswerView, RangeView
from kvtools.output.stdout import echo

if TYPE_CHECKING:
    from kvclient._services.client import Client

__all__ = ["compaction", "delete", "delete_request", "get", "put", "range_view"]

_WARNING_S: Final = 2


@click.command("get", cls=KvctlCommand)
@click.argument("key")
@click.argument("range_end", required=False)
@click.option("--prefix", is_flag=True, help="Select all keys that begin with KEY.")
@click.option("--from-key", is_flag=True, help="Select KEY and all keys after it.")
@click.option("--rev", type=int, default=0, help="Read the data as of this revision.  0 means the latest.")
@click.option(
    "--at", type=TIME, help="Read the data as of this time, such as 14:02, or 10m for ten minutes ago."
)
@click.option("--limit", type=int, default=0, help="Maximum number of keys to return.  0 means all.")
@click.option("--order", type=click.Choice(["ASCEND", "DESCEND"], case_sensitive=False), help="Sort order.")
@click.option(
    "--sort-by",
    type=click.Choice(list(SORT_TARGETS), case_sensitive=False),
    help="Field to sort by.  [default: KEY]",
)
@click.option("--keys-only", is_flag=True, help="Print only the keys.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys.")
@click.option("--print-value-only", is_flag=True, help="Print only the values (with -w simple).")
@click.option(
    "--min-mod-rev", type=REVISION, default=0, help="Select keys last modified at this revision or later."
)
@click.option(
    "--max-mod-rev", type=REVISION, default=0, help="Select keys last modified at this revision or earlier."
)
@click.option(
    "--min-create-rev", type=REVISION, default=0, help="Select keys created at this revision or later."
)
@click.option(
    "--max-create-rev", type=REVISION, default=0, help="Select keys created at this revision or earlier."
)
@click.option(
    "--consistency",
    type=click.Choice(["l", "s"]),
    default="l",
    help="l: linearizable; s: serializable, which is faster but may return old data.",
)
def get(at: int | None, **params: Any) -> None:
    """Read KEY, or the keys from KEY up to but not including RANGE_END."""
    from kvclient import methods

    request = rpc_pb2.RangeRequest(**range_fields(params))
    if at is not None and request.revision:
        raise click.UsageError("--at and --rev can't be used together")

    async def read(client: "Client") -> rpc_pb2.RangeResponse:
        if at is not None:
            request.revision = await client.history.revision_at(max(at, 0) / 1000)
            say(f"Reading revision {request.revision}.")
        return await client.call(methods.RANGE, request)

    response = session().run(read)
    session().printer().range(response, range_view(params))
    if not response.kvs and not request.count_only and session().is_plain:
        say("Nothing found.")


@click.command("put", cls=KvctlCommand)
@click.argument("key")
@click.argument("value", required=False)
@click.option("--lease", "lease_id", type=LEASE_ID, default=0, help="Delete the key when this lease ends.")
@click.option("--ttl", type=TTL, help="Delete the key after this time, such as 30 (seconds), 5m or 2h.")
@click.option("--prev-kv", is_flag=True, help="Also print the previous key and value.")
@click.option("--ignore-value", is_flag=True, help="Keep the key's current value.")
@click.option("--ignore-lease", is_flag=True, help="Keep the key's current lease.")
def put(**params: Any) -> None:
    """Write VALUE, or standard input if there is no VALUE, to KEY.

    Put a double dash before a VALUE that begins with a dash: kvctl put KEY -- -5
    """
    ttl_s = params.pop("ttl")
    if ttl_s is not None and (params["lease_id"] or params["ignore_lease"]):
        raise click.UsageError("--ttl can't be used with --lease or --ignore-lease")
    value: bytes | None = None
    if params["value"] is None and not params["ignore_value"]:
        if sys.stdin.isatty():
            say("Type the value, and press Ctrl-D on an empty line to end it.")
        value = sys.stdin.buffer.read()
        if not value:
            raise click.UsageError("put needs a value, as an argument or from standard input")
    request = rpc_pb2.PutRequest(**put_fields(params, value=value))
    response = session().run(
        lambda client: client.put(
            request.key,
            request.value,
            lease_id=request.lease,
            ttl_s=ttl_s,
            prev_kv=request.prev_kv,
            ignore_value=request.ignore_value,
            ignore_lease=request.ignore_lease,
        )
    )
    session().printer().put(response)


@click.command("del", cls=KvctlCommand)
@click.argument("key", required=False)
@click.argument("range_end", required=False)
@click.option("--prefix", is_flag=True, help="Select all keys that begin with KEY.")
@click.option("--from-key", is_flag=True, help="Select KEY and all keys after it.")
@all_keys_option("KEY")
@click.option(
    "--range",
    "is_range",
    is_flag=True,
    help="Confirm that RANGE_END is the end of a range, and not a second key.",
)
@click.option("--prev-kv", is_flag=True, help="Print the deleted keys and values.")
def delete(**params: Any) -> None:
    """Delete KEY, or the keys from KEY up to but not including RANGE_END."""
    from kvclient import methods

    request = delete_request(params, is_etcdctl=bool(session().etcd_name))
    response = session().run(lambda client: client.call(methods.DELETE_RANGE, request))
    session().printer().delete(response)


def delete_request(params: Mapping[str, Any], *, is_etcdctl: bool) -> rpc_pb2.DeleteRangeRequest:
    """Return the request of ``del``.  Except as etcdctl, refuse what is more likely a slip than a wish."""
    is_open, is_all = params["prefix"] or params["from_key"], params["is_all"]
    key = chosen_key("KEY", params["key"], is_all=is_all, needs_all=is_open and not is_etcdctl)
    fields = delete_fields({**params, "key": key, "prefix": params["prefix"] or (is_all and not is_open)})
    if params["range_end"] is not None and not params["is_range"]:
        if not is_etcdctl:
            raise click.UsageError(
                f"this deletes all keys from {quoted(key)} up to {quoted(params['range_end'])}."
                " If you mean that, add --range. Otherwise delete one key at a time"
            )
        _warn_and_wait(key, params["range_end"])
    return rpc_pb2.DeleteRangeRequest(**fields)


@click.command("compaction", cls=KvctlCommand)
@click.argument("revision", type=REVISION)
@click.option("--physical", is_flag=True, help="Wait until the old revisions are removed from the database.")
def compaction(revision: int, physical: bool) -> None:
    """Delete the history before REVISION."""
    response = session().run(lambda client: client.compact(revision, is_physical=physical))
    session().printer().answer(response, AnswerView(text=f"compacted revision {revision}"))


def _warn_and_wait(key: str, range_end: str) -> None:
    """Warn and wait like etcdctl, because the user may have meant two keys and not the range between them."""
    echo(
        f"Warning: Keys between {quoted(key)} and {quoted(range_end)} will be deleted. "
        f"Please interrupt the command within next {_WARNING_S} seconds to cancel. "
        "You can provide `--range` flag to avoid the delay.",
        err=True,
    )
    time.sleep(_WARNING_S)


def range_view(params: Mapping[str, Any]) -> RangeView:
    """Return which parts of the response to print for the parameters of ``get``."""
    return RangeView(
        keys_only=params["keys_only"],
        count_only=params["count_only"],
        values_only=params["print_value_only"],
    )
