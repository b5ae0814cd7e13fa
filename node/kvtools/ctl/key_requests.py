"""Turns the parameters of get, put and del into the fields of their requests.

A parameter that is missing has its default.  The functions raise ``click.UsageError`` if parameters
contradict each other.  Until then, this module imports neither click nor protobuf; see `plain`.
"""

from __future__ import annotations

from kvclient._bounds import bounds_from, bounds_of_prefix

TYPE_CHECKING = False  # Importing `typing` would take a fifth of a short command's time.
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

__all__ = ["SORT_TARGETS", "delete_fields", "key_fields", "put_fields", "range_fields"]

#: The values of --sort-by, and their names in a request.
SORT_TARGETS = {"KEY": "KEY", "VERSION": "VERSION", "CREATE": "CREATE", "MODIFY": "MOD", "VALUE": "VALUE"}


def range_fields(params: Mapping[str, Any]) -> dict[str, Any]:
    given = params.get
    _refuse(given("at") is not None, "a transaction can't look up the time for --at: use --rev")
    _refuse(given("keys_only") and given("count_only"), "--keys-only and --count-only can't be used together")
    _refuse(
        given("print_value_only") and given("keys_only"),
        "--print-value-only and --keys-only can't be used together",
    )
    return {
        **key_fields(params),
        "limit": given("limit"),
        "revision": given("rev"),
        "sort_order": given("order"),
        "sort_target": SORT_TARGETS.get(given("sort_by", "")),
        "serializable": given("consistency") == "s",
        "keys_only": given("keys_only"),
        "count_only": given("count_only"),
        "min_mod_revision": given("min_mod_rev"),
        "max_mod_revision": given("max_mod_rev"),
        "min_create_revision": given("min_create_rev"),
        "max_create_revision": given("max_create_rev"),
    }


def put_fields(params: Mapping[str, Any], *, value: bytes | None = None) -> dict[str, Any]:
    """``value`` is used if the argument is missing."""
    given = params.get
    _refuse(
        given("ttl") is not None,
        "a transaction can't grant the lease for --ttl: use `lease grant` and --lease",
    )
    if given("value") is not None:
        _refuse(given("ignore_value"), "VALUE can't be used with --ignore-value")
        value = _bytes(params["value"])
    _refuse(value is None and not given("ignore_value"), "put needs a key and a value")
    _refuse(given("lease_id") and given("ignore_lease"), "--lease and --ignore-lease can't be used together")
    return {
        "key": _bytes(params["key"]),
        "value": value,
        "lease": given("lease_id"),
        "prev_kv": given("prev_kv"),
        "ignore_value": given("ignore_value"),
        "ignore_lease": given("ignore_lease"),
    }


def delete_fields(params: Mapping[str, Any]) -> dict[str, Any]:
    return {**key_fields(params), "prev_kv": params.get("prev_kv")}


def key_fields(params: Mapping[str, Any]) -> dict[str, bytes]:
    """Return the keys selected by ``key``, ``range_end``, ``prefix`` and ``from_key``."""
    given = params.get
    _refuse(given("prefix") and given("from_key"), "--prefix and --from-key can't be used together")
    key, range_end = _bytes(params["key"]), _bytes(given("range_end") or "")
    if given("prefix") or given("from_key"):
        _refuse(given("range_end") is not None, "RANGE_END can't be used with --prefix or --from-key")
        key, range_end = bounds_of_prefix(key) if given("prefix") else bounds_from(key)
    return {"key": key, "range_end": range_end}


def _bytes(argument: str) -> bytes:
    return argument.encode("utf-8", "surrogateescape")


def _refuse(is_wrong: object, text: str) -> None:
    if is_wrong:
        import click

        raise click.UsageError(text)
