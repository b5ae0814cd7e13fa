"""The order in which a turn's work is done.

Raft's ``Ready`` says what to do.  This module turns it into a sequence of *effects*, which
``server.core.consensus`` performs one by one.
"""

from collections.abc import Iterator
from typing import NamedTuple

from kvnode.raft.events import Event
from kvnode.raft.messages import Message
from kvnode.raft.ready import Persist, ReadState, Ready, SoftState
from kvnode.raft.types import Entry

__all__ = ["Apply", "Effect", "Report", "Send", "Write", "effects_of"]


class Report(NamedTuple):
    """Report to logs, metrics and waiting requests what happened."""

    events: tuple[Event, ...]
    soft_state: SoftState | None


class Send(NamedTuple):
    """Hand messages to the network."""

    messages: tuple[Message, ...]


class Write(NamedTuple):
    """Begin one synced write; its messages leave when it is on disk."""

    persist: Persist


class Apply(NamedTuple):
    """Apply committed entries, then answer the reads that waited for them."""

    entries: tuple[Entry, ...]
    read_states: tuple[ReadState, ...]


Effect = Report | Send | Write | Apply


def effects_of(ready: Ready) -> Iterator[Effect]:
    """Yield the steps that ``ready`` asks for.

    Messages are sent before the write, so that followers write at the same time as the leader (Raft
    thesis 10.2.1).  The write begins before entries are applied, so that the disk works meanwhile.
    """
    if ready.events or ready.soft_state is not None:
        yield Report(ready.events, ready.soft_state)
    if ready.messages:
        yield Send(ready.messages)
    if ready.persist is not None:
        yield Write(ready.persist)
    if ready.committed_entries or ready.read_states:
        yield Apply(ready.committed_entries, ready.read_states)
