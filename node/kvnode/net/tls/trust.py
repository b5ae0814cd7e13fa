"""Ends the connections whose CA was removed from the CA file.

A connection is first retired: its protocol asks the other side to connect again.  It is cut off if it is
still open after a grace period.
"""

import re
import time
from itertools import islice
from pathlib import Path
from typing import Protocol

from kvnode import pem
from kvnode.base.poller import Poller
from kvnode.net.tls.failures import warn

__all__ = ["TrustedCas"]

#: How often to read the file while connections are open.
POLL_INTERVAL_S = 1.0
#: Maximum number of connections to check per poll.  Thousands of new handshakes at once would delay
#: heartbeats.
BATCH = 250
#: Time for a client's running calls to finish.  By default, a write times out sooner.
CLIENT_GRACE_S = 10.0
#: Members may get a new CA at different times: a kubelet takes up to two minutes to update a Secret.
PEER_GRACE_S = 180.0

_INCOMPLETE_PEM = re.compile(rb"^-----BEGIN(?!.*-----END [A-Z0-9 ]+-----)", re.M | re.S)


class Connection(Protocol):
    def is_anchored_in(self, trusted: frozenset[bytes]) -> bool: ...
    def retire(self) -> None: ...
    def cut_off(self, reason: str) -> None: ...


class TrustedCas:
    """Compares open connections with the CA file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._content = b""
        self._trusted: frozenset[bytes] = frozenset()
        #: Each connection's grace period.  ``_unchecked`` has the connections that are still to be compared
        #: with the file.
        self._watched: dict[Connection, float] = {}
        self._unchecked: dict[Connection, float] = {}
        self._deadlines_s: dict[Connection, float] = {}
        self._poller = Poller()

    def watch(self, connection: Connection, *, is_peer: bool) -> None:
        """While the connection's CA is missing, retire it at each poll.  Cut it off when its grace ends."""
        self._watched[connection] = self._unchecked[connection] = PEER_GRACE_S if is_peer else CLIENT_GRACE_S
        self._poller.start(POLL_INTERVAL_S, self._poll)

    def forget(self, connection: Connection) -> None:
        for table in self._watched, self._unchecked, self._deadlines_s:
            table.pop(connection, None)
        if not self._watched:
            self._poller.stop()

    def _poll(self) -> None:
        if not self._read():
            return
        now_s = time.monotonic()
        for connection in list(islice(self._unchecked, BATCH)):
            grace_s = self._unchecked.pop(connection)
            if connection.is_anchored_in(self._trusted):
                self._deadlines_s.pop(connection, None)
            else:
                self._deadlines_s.setdefault(connection, now_s + grace_s)
                warn("closing connections gracefully", f"their CA is no longer in {self._path}")
        for connection, deadline_s in list(self._deadlines_s.items()):
            if now_s < deadline_s:
                connection.retire()
            else:
                self.forget(connection)
                connection.cut_off("the certificate's CA is no longer trusted")

    def _read(self) -> bool:
        """Reload the CA file.  Return whether it is complete, and unchanged since the last poll.

        New content must be seen twice, because a writer may pause between two certificates.
        """
        try:
            content = self._path.read_bytes()
        except OSError:
            content = b""
        if content != self._content:
            self._content = content
            self._trusted = frozenset(() if _INCOMPLETE_PEM.search(content) else pem.certificates_in(content))
            self._unchecked |= self._watched
            return False
        if not self._trusted:
            warn("keeping open connections", f"the CA file {self._path} is unreadable, empty or incomplete")
        return bool(self._trusted)
