"""Keeps members running when a command fails with an unexpected error.

Commands are checked before they change anything, so such an error is a bug in this program.  Without this
module every member would stop at the same entry, and again after every restart, and the cluster would be
lost.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from kvnode.apply.applier import AppliedBatch, Applier, ApplyResult, BrokenCommandError
from kvnode.apply.commands import decode_commands
from kvnode.apply.errors import MalformedCommandError
from kvnode.apply.membership import decode_member_change
from kvnode.raft.errors import ConfChangeFormatError
from kvnode.raft.types import Entry, EntryKind, decode_conf_change
from kvnode.status import InternalError
from kvnode.storage.seal import discard_unsealed

__all__ = ["apply_again"]


def apply_again(
    applier: Applier, entries: Sequence[Entry], fault: BrokenCommandError
) -> tuple[Applier, AppliedBatch]:
    """Apply entries again after one of their commands has failed with ``fault``, and skip it if necessary.

    The engine still has the state before ``entries``, so the state is reloaded from there.  Then the entries
    are applied without building responses, in case the bug is only in that part.  A command that fails again
    is skipped.  Members that run the same code skip the same commands.  During an upgrade they may not, and
    then their states differ, so each skip is reported in the result.

    Returns:
        The new state machine, and the result of applying the entries.  Callers that wait for a command of
        these entries get ``InternalError``, as their command may have taken effect.

    Raises:
        StorageError: as ``Applier.apply``.
    """
    is_local = applier.is_local
    results: list[tuple[int, ApplyResult]] = [
        (request_id, InternalError()) for request_id in _request_ids(entries) if is_local(request_id)
    ]
    skipped: list[int] = []
    while True:
        applier.unload()
        discard_unsealed(applier.engine)
        applier = applier.read_again()
        try:
            batch = applier.apply(entries)
        except BrokenCommandError as error:
            skipped.append(error.index)
            entries = [_without(entry, error) if entry.index == error.index else entry for entry in entries]
        else:
            applier.is_local = is_local
            return applier, batch._replace(results=results, fault=fault, skipped_indexes=tuple(skipped))


def _without(entry: Entry, fault: BrokenCommandError) -> Entry:
    if entry.kind is EntryKind.CONF_CHANGE:
        return entry._replace(kind=EntryKind.NORMAL, data=b"")
    # Overwrite the command's kind with 0, which is unknown and so refused.  The data must keep its length,
    # because the state refers to values in the log by their offset.
    data = entry.data[: fault.start] + b"\0" + entry.data[fault.start + 1 :]
    return entry._replace(data=data)


def _request_ids(entries: Sequence[Entry]) -> Iterator[int]:
    for entry in entries:
        with suppress(ConfChangeFormatError, MalformedCommandError):
            if entry.kind is EntryKind.CONF_CHANGE:
                yield decode_member_change(decode_conf_change(entry.data)).request_id
            else:
                for _, request_id, _ in decode_commands(entry.data):
                    yield request_id
