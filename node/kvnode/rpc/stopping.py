"""Lets the calls of a stopping member finish; calls that may return many keys get more time.

Such a call is named a *list* here, as in Kubernetes.  Shutdown first waits up to ``grace_s`` for all calls.
It then closes the connections that have no list in progress, and waits for the others until ``list_grace_s``
has passed.
"""

from collections.abc import Collection
from typing import Final, Protocol

from kvnode.rpc.closing import LingeringClose
from kvnode.server.polling import wait_until

__all__ = ["drain_connections", "finish_calls", "is_list", "is_stuck"]

#: These calls count as *lists*.  They may return any number of keys, and a client whose call is cut off must
#: begin its whole list again.
_LIST_PATHS: Final = frozenset(
    [b"/etcdserverpb.KV/" + name for name in (b"Range", b"RangeStream", b"Txn", b"DeleteRange")]
    + [api + name for api in (b"/v3/kv/", b"/v3beta/kv/") for name in (b"range", b"txn", b"deleterange")]
)
#: A call that needs no other member ends within the first time, and a large serializable read in the second.
_PROMPT_S: Final = 0.25
_RANGE_S: Final = 2.0


def is_list(target: bytes) -> bool:
    """Whether a request for this target may return many keys."""
    return target.partition(b"?")[0] in _LIST_PATHS


def is_stuck(path: str, waited_s: float) -> bool:
    """Whether an unanswered unary call should fail, on a member that has stepped aside.

    Maintenance concerns this very member, so no other one could answer it.
    """
    limit_s = _RANGE_S if path == "/etcdserverpb.KV/Range" else _PROMPT_S
    return waited_s > limit_s and not path.startswith("/etcdserverpb.Maintenance/")


class Stopping(Protocol):
    """A connection that closes itself after its last call."""

    @property
    def is_busy(self) -> bool:
        """Whether the client may be waiting for an answer."""
        ...

    @property
    def is_listing(self) -> bool:
        """Whether the client has asked for a list, and some of it is still to be written."""
        ...

    def stop(self) -> None:
        """Take no new calls, and close after the last running one."""
        ...

    def close(self) -> None:
        """Close once the client has read everything that was written.  Idempotent."""
        ...


async def finish_calls(
    connections: Collection[Stopping],
    closing: Collection[LingeringClose],
    grace_s: float,
    list_grace_s: float,
) -> None:
    """Wait until clients have their answers: at most ``grace_s``, or ``list_grace_s`` in total for lists."""
    # Close only the connections that exist now.  Connections that arrive during shutdown are health probes,
    # which must still get a response.
    earlier = list(connections)

    def is_idle() -> bool:
        is_busy = any(connection.is_busy for connection in connections)
        return not is_busy and not any(lingering.is_delivering() for lingering in closing)

    def has_no_lists() -> bool:
        """Close the earlier connections that have no list.  Return whether all lists are delivered."""
        for connection in earlier:
            if not connection.is_listing:
                connection.close()
        listing = any(connection.is_listing for connection in connections)
        return not listing and not any(
            lingering.has_listed and lingering.is_delivering() for lingering in closing
        )

    if not await wait_until(is_idle, grace_s):
        await wait_until(has_no_lists, list_grace_s - grace_s)


async def drain_connections(connections: Collection[Stopping], grace_s: float, list_grace_s: float) -> None:
    """Stop taking new calls on the connections, and wait for running calls as ``finish_calls`` does.

    Calls that outlast the grace period are not aborted.  This runs before a member is removed, and the
    MemberRemove request itself may be among those calls.
    """
    for connection in list(connections):
        connection.stop()
    if not await wait_until(lambda: not any(connection.is_busy for connection in connections), grace_s):
        await wait_until(
            lambda: not any(connection.is_listing for connection in connections), list_grace_s - grace_s
        )
