"""Chooses the prefixes that a KVUser's Secret names: one for a program's keys, and one for its receipts.

A program reads its prefix when it starts. If an edit of the permissions moved it, new pods would see none of
their data, and would take other locks than the old pods. So each prefix stays as long as it is usable.
"""

from collections.abc import Callable, Mapping
from itertools import takewhile
from typing import Final

from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.secret_entries import PREFIX_ENTRY, RECEIPTS_ENTRY

from kvoperator.model.auth import Access, range_of_prefix
from kvoperator.model.permissions import covers, narrowed
from kvoperator.user.spec import UserSpec

__all__ = ["STATUS_FIELDS", "choose_prefixes", "has_keys_under", "prefix_advice"]

STATUS_FIELDS: Final = {PREFIX_ENTRY: "prefix", RECEIPTS_ENTRY: "receiptsUnder"}
"""The status repeats these entries, so that they outlive the Secret."""
_USES: Final[tuple[Access, ...]] = ("read", "write")


def choose_prefixes(
    spec: UserSpec, entries: Mapping[str, bytes], status: Mapping[str, str]
) -> dict[str, str]:
    """The prefixes by their names in the Secret, whose present ``entries`` count before the status."""

    def keep(entry: str, is_usable: Callable[[UserSpec, str], bool], otherwise: str | None) -> str | None:
        old = (
            entries[entry].decode(errors="replace") if entry in entries else status.get(STATUS_FIELDS[entry])
        )
        return old if old is not None and is_usable(spec, old) else otherwise

    chosen = {PREFIX_ENTRY: spec.prefix}
    if spec.prefix is None:
        chosen[PREFIX_ENTRY] = keep(PREFIX_ENTRY, has_keys_under, _prefix_of_manifest(spec))
    if spec.identity.tenant:  # it may not write to kvclient's default place for receipts
        writable = (key for (key, end), access in spec.permissions.items() if end and access == "readwrite")
        chosen[RECEIPTS_ENTRY] = keep(
            RECEIPTS_ENTRY, _takes_receipts, min(writable, default=b"").decode() or None
        )
    # With a NUL in a variable, no container would start.
    return {entry: prefix for entry, prefix in chosen.items() if prefix is not None and "\0" not in prefix}


def prefix_advice(spec: UserSpec, prefix: str | None) -> str:
    """A sentence for the end of the status message, if the prefix may not be the intended one.

    A reason of its own would make Argo CD and Flux report a harmless edit as a failure.
    """
    if spec.prefix and (longer := _longer_prefix(spec, spec.prefix)):
        return (
            f'. Check spec.prefix: clients put "{spec.prefix}" in front of each key, but the permissions are '
            f'for "{longer}". Set spec.prefix to that, unless the program adds the rest itself'
        )
    other = _prefix_of_manifest(spec)
    if prefix in (None, other):
        return ""
    # After a mistaken edit is undone, the keys are under the other one.
    instead = "no prefix" if other is None else f'"{other}"'
    return (
        f'. Set spec.prefix to "{prefix}" if the keys are there. The Secret has that prefix, but would get '
        f"{instead} if this KVUser were created again"
    )


def _longer_prefix(spec: UserSpec, prefix: str) -> str | None:
    """What the permissions have in common beyond ``prefix``, such as a last slash.

    A prefix above several permitted folders is no mistake: the program names the folder in each key.
    """

    def allows(start: str, access: Access) -> bool:
        return covers(spec.permissions, {range_of_prefix(start): access})

    if any(allows(f"{prefix}/", use) and not allows(prefix, use) for use in _USES):
        return f"{prefix}/"
    starts = [key for key, _ in narrowed(spec.permissions, {range_of_prefix(prefix): "readwrite"})]
    shared = bytes(map(min, takewhile(lambda column: len(set(column)) == 1, zip(*starts, strict=False))))
    longer = shared.decode(errors="ignore")
    if not any(allows(longer, use) for use in _USES):
        longer = longer[: longer.rfind("/") + 1]
    return longer if len(longer) > len(prefix) else None


def _prefix_of_manifest(spec: UserSpec) -> str | None:
    """The prefix that a new KVUser with this spec would get."""
    if spec.prefix is not None:
        return spec.prefix
    return next(("" if key == end == b"\0" else key.decode() for key, end in spec.permissions if end), None)


def has_keys_under(spec: UserSpec, prefix: str) -> bool:
    return bool(narrowed(spec.permissions, {range_of_prefix(prefix): "readwrite"}))


def _takes_receipts(spec: UserSpec, prefix: str) -> bool:
    return covers(spec.permissions, {range_of_prefix(prefix + NESTED_RECEIPTS): "readwrite"})
