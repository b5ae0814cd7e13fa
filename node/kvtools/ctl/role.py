"""role add, delete, get, list, grant-permission, revoke-permission."""

from collections.abc import Iterator, Sequence
from typing import Any, cast

import click
from kvclient._services.auth import Access
from kvclient.keys import KeyRange, as_bytes, everything, from_key, prefix, prefix_end
from kvnode.pb import auth_pb2, rpc_pb2

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.empty_values import all_keys_option, chosen_key
from kvtools.ctl.session import session
from kvtools.output.go_text import quoted
from kvtools.output.printer import AnswerView

__all__ = ["role", "role_view"]

_NUL = b"\x00"
_ROOT = "root"

role = LazyGroup("role", help="Manage roles and their permissions.")


@role.command("add")
@click.argument("name")
def add(name: str) -> None:
    """Create a role without permissions."""
    response = session().run(lambda client: client.auth.add_role(name))
    session().printer().answer(response, AnswerView(text=f"Role {name} created"))


@role.command("delete")
@click.argument("name")
def delete(name: str) -> None:
    """Delete a role, and revoke it from all users."""
    response = session().run(lambda client: client.auth.delete_role(name))
    session().printer().answer(response, AnswerView(text=f"Role {name} deleted"))


@role.command("get")
@click.argument("name")
def get(name: str) -> None:
    """Show a role's permissions."""
    response = session().run(lambda client: client.auth.role(name))
    session().printer().answer(response, role_view(name, response))


@role.command("list")
def list_roles() -> None:
    """List all roles."""
    response = session().run(lambda client: client.auth.roles())
    view = AnswerView(
        text="\n".join(response.roles),
        fields=[("Roles", "".join(f" {quoted(name)}" for name in response.roles))],
    )
    session().printer().answer(response, view)


_range_options = [
    click.argument("key", required=False),
    click.argument("range_end", required=False),
    click.option("--prefix", is_flag=True, help="Select all keys that begin with KEY."),
    click.option("--from-key", is_flag=True, help="Select KEY and all keys after it."),
    all_keys_option("KEY"),
]


def _takes_range(command: Any) -> Any:
    for decorate in reversed(_range_options):
        command = decorate(command)
    return command


@role.command("grant-permission")
@click.argument("name")
@click.argument("access")
@_takes_range
def grant_permission(name: str, access: str, **params: Any) -> None:
    """Allow a role to access KEY, or the keys from KEY up to but not including RANGE_END.

    ACCESS is read, write or readwrite.
    """
    wanted = access.lower()
    if wanted not in ("read", "write", "readwrite"):
        raise click.UsageError(f"invalid permission type: {access}")
    needs_all = params["range_end"] is None and not session().etcd_name
    params["key"] = chosen_key("KEY", params["key"], is_all=params["is_all"], needs_all=needs_all)
    keys = _keys(params)
    response = session().run(lambda client: client.auth.grant_permission(name, cast(Access, wanted), keys))
    session().printer().answer(response, AnswerView(text=f"Role {name} updated"))


@role.command("revoke-permission")
@click.argument("name")
@_takes_range
def revoke_permission(name: str, **params: Any) -> None:
    """Revoke a permission.  KEY and RANGE_END must be the same as when it was granted."""
    key = params["key"] = chosen_key("KEY", params["key"], is_all=params["is_all"], needs_all=False)
    keys = _keys(params)
    response = session().run(lambda client: client.auth.revoke_permission(name, keys))
    end = keys.range_end.decode("utf-8", "surrogateescape")
    if not keys.range_end:
        text = f"Permission of key {key} is revoked from role {name}"
    elif keys.range_end == _NUL:
        text = f"Permission of range [{key}, <open ended> is revoked from role {name}"
    else:
        text = f"Permission of range [{key}, {end}) is revoked from role {name}"
    session().printer().answer(response, AnswerView(text=text))


def role_view(name: str, response: rpc_pb2.AuthRoleGetResponse) -> AnswerView:
    """Return the text and the fields for a role's permissions."""
    kinds = auth_pb2.Permission
    lines = [f"Role {name}", "KV Read:"]
    lines += _ranges(name, response.perm, (kinds.READ, kinds.READWRITE))
    lines.append("KV Write:")
    lines += _ranges(name, response.perm, (kinds.WRITE, kinds.READWRITE))
    fields: list[tuple[str, str]] = []
    for permission in response.perm:
        fields += [
            ("PermType", f"  {kinds.Type.Name(permission.permType)}"),
            ("Key", f" {quoted(permission.key)}"),
            ("RangeEnd", f" {quoted(permission.range_end)}"),
        ]
    return AnswerView(text="\n".join(lines), fields=fields)


def _ranges(
    role_name: str,
    permissions: Sequence[auth_pb2.Permission],
    kinds: Sequence[auth_pb2.Permission.Type.ValueType],
) -> Iterator[str]:
    if role_name == _ROOT and not permissions:
        yield "\t[, <open ended>"
        return
    for permission in permissions:
        if permission.permType not in kinds:
            continue
        key = permission.key.decode("utf-8", "surrogateescape")
        end = permission.range_end.decode("utf-8", "surrogateescape")
        if not permission.range_end:
            yield f"\t{key}"
            continue
        text = f"\t[{key}, <open ended>" if permission.range_end == _NUL else f"\t[{key}, {end})"
        if permission.key and prefix_end(permission.key) == permission.range_end:
            text += f" (prefix {key})"
        yield text


def _keys(params: dict[str, Any]) -> KeyRange:
    if params["is_all"]:
        return everything()
    if params["prefix"] and params["from_key"]:
        raise click.UsageError("--from-key and --prefix flags are mutually exclusive")
    key, end = params["key"], params["range_end"]
    has_end = end is not None and bool(key or end)
    if has_end and params["prefix"]:
        raise click.UsageError("unexpected endkey argument with --prefix flag")
    if has_end and params["from_key"]:
        raise click.UsageError("unexpected endkey argument with --from-key flag")
    if not key and end:
        raise click.UsageError("RANGE_END needs a KEY that isn't empty")
    if not key:
        # The key of a permission can't be empty, so the lowest key is a NUL byte.
        return everything() if params["prefix"] or params["from_key"] else KeyRange(_NUL)
    if params["prefix"]:
        return prefix(key)
    if params["from_key"]:
        return from_key(key)
    return KeyRange(as_bytes(key), as_bytes(end or ""))
