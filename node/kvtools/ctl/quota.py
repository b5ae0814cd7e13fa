"""quota set, delete, list, usage."""

import asyncio
import json
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import click
from kvclient._services.client import Client
from kvclient.keys import as_bytes, as_text
from kvnode.pb.quota_pb2 import QuotaRule, QuotaUsage, QuotaUsageResponse

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import CommandFailedError, say, session
from kvtools.output.go_text import size
from kvtools.output.stdout import echo, write_line
from kvtools.output.table import TablePrinter

__all__ = ["quota"]

_POLL_S: Final = 0.5
_MAX_ROWS: Final = 20
_LIMIT_COLUMNS: Final = ("MAX KEYS", "MAX BYTES", "MAX BYTES/S", "MODE")

quota = LazyGroup("quota", help="Limit the keys, bytes and write rate of prefixes.")


class _Size(click.ParamType[int]):
    """Parses ``500``, ``20MB`` or ``1.5Gi`` into bytes."""

    name = "size"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if found := re.fullmatch(r"(\d+(?:\.\d+)?) ?(?:([KMGT])(I?))?B?", str(value).upper()):
            count = Decimal(found[1]) * (1024 if found[3] else 1000) ** " KMGT".index(found[2] or " ")
            if count == 0 or 1 <= count < 1 << 63:
                return int(count)
        raise click.BadParameter(f"{value!r} is not a size like 500, 20MB or 1.5GiB", ctx, param)


@quota.command("set")
@click.argument("prefix")
@click.option("--max-keys", type=click.IntRange(0, 10**12), metavar="COUNT", help="Limit the number of keys.")
@click.option("--max-bytes", type=_Size(), help="Limit the size of the keys and their current values.")
@click.option("--max-bytes-per-second", type=_Size(), help="Delay writes that exceed this rate.")
@click.option("--report-only/--enforce", default=None, help="Whether to only report what exceeds a limit.")
def set_rule(prefix: str, **options: Any) -> None:
    """Add or change the rule for PREFIX, and show its usage.

    With a PREFIX like '/registry/*/', each child gets the limits, unless another rule names it.  Options
    that you leave out stay as they are.  A limit of 0 means none.
    """
    is_json = _is_json()

    async def change(client: Client) -> QuotaUsageResponse:
        old = await _rule_for(client, prefix)
        limits = {name: getattr(old, name) if value is None else value for name, value in options.items()}
        await client.quotas.set(prefix, **limits)
        if old.owner:
            _warn(f"{old.owner} no longer manages this rule; delete it to hand it back")
        if (response := await client.quotas.usage(prefix, limit=_MAX_ROWS)).is_counting:
            say("The rule is set.  The cluster is counting the keys, and goes on if you press Ctrl-C.")
        while response.is_counting:
            await asyncio.sleep(_POLL_S)
            response = await client.quotas.usage(prefix, limit=_MAX_ROWS)
        return response

    response = session().run(change)
    if not is_json:
        write_line(f'Quota for "{prefix}" set')
    _print_usage(response, is_json=is_json)
    for usage in response.usages:
        if usage.used_ratio >= 1 and not usage.rule.report_only:
            _warn(f'"{as_text(usage.prefix)}" is already full, and takes no new keys')


@quota.command("delete")
@click.argument("prefix")
def delete_rule(prefix: str) -> None:
    """Delete the rule for PREFIX.  The keys stay."""
    is_json = _is_json()

    async def delete(client: Client) -> None:
        old = await _rule_for(client, prefix)
        if not await client.quotas.delete(prefix):
            raise CommandFailedError(f'there is no rule for "{prefix}"; see `kvctl quota list`')
        if old.owner:
            _warn(f"{old.owner} manages this rule, and will set it again")

    session().run(delete)
    write_line(json.dumps({"deleted": prefix}) if is_json else f'Quota for "{prefix}" deleted')


@quota.command("list")
def list_rules() -> None:
    """List the rules."""
    is_json = _is_json()
    rules = session().run(lambda client: client.quotas.list()).rules
    if is_json:
        write_line(json.dumps({"rules": [_fields(rule) for rule in rules]}))
    else:
        rows = [(_name(rule.prefix), *_limits(rule), rule.owner) for rule in rules]
        _print_table(("RULE", *_LIMIT_COLUMNS, "OWNER"), rows)


@quota.command("usage")
@click.argument("prefix", default="")
@click.option("--limit", type=click.IntRange(1, 5000), default=100, help="Show at most this many prefixes.")
def show_usage(prefix: str, limit: int) -> None:
    """Show the prefixes with a quota, the fullest first: all, or those under PREFIX."""
    is_json = _is_json()
    _print_usage(session().run(lambda client: client.quotas.usage(prefix, limit=limit)), is_json=is_json)


async def _rule_for(client: Client, prefix: str) -> QuotaRule:
    rules = (await client.quotas.list()).rules
    return next((rule for rule in rules if rule.prefix == as_bytes(prefix)), QuotaRule())


def _warn(text: str) -> None:
    echo(f"Warning: {text}", err=True)


def _is_json() -> bool:
    session().require_format("quota", ("simple", "table", "json"))
    return session().write_out == "json"


def _print_usage(response: QuotaUsageResponse, *, is_json: bool) -> None:
    if is_json:
        usages = [_fields(usage) | {"rule": _fields(usage.rule)} for usage in response.usages]
        write_line(
            json.dumps({"usages": usages, "count": response.count, "is_counting": response.is_counting})
        )
        return
    _print_table(
        ("PREFIX", "USED", "KEYS", "BYTES", *_LIMIT_COLUMNS), [_row(usage) for usage in response.usages]
    )
    if more := response.count - len(response.usages):
        write_line(f"{more} more prefixes are not shown; see `kvctl quota usage --limit`.")
    if response.is_counting:
        write_line("The cluster is still counting keys, so the true usage may be higher.")


def _print_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    if rows:
        TablePrinter(fits_window=session().write_out is None).rows(columns, rows)


def _row(usage: QuotaUsage) -> Sequence[object]:
    used = f"{int(100 * usage.used_ratio)}%" if usage.rule.max_keys or usage.rule.max_bytes else ""
    return _name(usage.prefix), used, usage.used_keys, size(usage.used_bytes), *_limits(usage.rule)


def _limits(rule: QuotaRule) -> Sequence[object]:
    sizes = [size(limit) if limit else "" for limit in (rule.max_bytes, rule.max_bytes_per_second)]
    return rule.max_keys or "", *sizes, "report" if rule.report_only else "enforce"


def _name(prefix: bytes) -> str:
    return as_text(prefix) or "(all keys)"


def _fields(message: QuotaRule | QuotaUsage) -> dict[str, object]:
    fields = {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}
    return fields | {"prefix": as_text(message.prefix)}
