"""`LocalCluster`: members together with their folder, their ports and their clients."""

import json
import os
import shutil
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvnode.storage.durable import write_file
from kvnode.system import lock_file

from kvtools.local.leftovers import LEFTOVERS
from kvtools.local.member import START_TIMEOUT_S, Member
from kvtools.local.members import Members
from kvtools.local.ports import free_port, release_port, reserve_port

if TYPE_CHECKING:
    from kvclient.sync import Client
    from kvclient.tokens import Credentials

__all__ = ["LocalCluster"]

#: Stores each member's client, peer and metrics port.  After a restart, members need the same ports to find
#: each other.
_PORTS_FILE: Final = "ports.json"
_MAX_SIZE: Final = 9
_MAX_PORT: Final = 65535


class LocalCluster(Members[Member]):
    """A cluster of real members on 127.0.0.1.  Use it in a ``with`` block, or call `start` and `close`.

    ``cluster[0]`` is its first `Member`.  No member outlives this process, even if that is killed.
    """

    def __init__(
        self,
        size: int | None = None,
        directory: str | os.PathLike[str] | None = None,
        *,
        port: int | None = None,
        preferred_port: int = 0,
        flags: Mapping[str, str] | None = None,
    ) -> None:
        """
        Args:
            size: The number of members.  The default is 1, or as many as ``directory`` has.
            directory: Keeps the data, the logs and the ports for the next run.  The default is a temporary
                folder.
            port: The client port of the first member; the others get the next ones.  The default is free
                ports.
            preferred_port: Without ``port``, the first member of a new cluster gets this one if it is free.
            flags: More flags of kvnode, such as ``{"quota-backend-bytes": "1000000"}``.
        Raises:
            ValueError: An argument is out of range, or ``directory`` has other data or another size.
            RuntimeError: The folder or a port is in use.
        """
        _check_range("the number of members", size, _MAX_SIZE)
        self._pid = os.getpid()
        self._is_closed = False
        self._clients = ExitStack()
        with ExitStack() as self._resources:
            self.directory = self._temporary_folder() if directory is None else self._locked(Path(directory))
            ports = self._reserve_ports(size, port, preferred_port)
            super().__init__(
                Member(f"m{n}", self.directory, member_ports) for n, member_ports in enumerate(ports, 1)
            )
            for member in self.members:
                member.flags.update({name.lstrip("-"): value for name, value in (flags or {}).items()})
            self._resources = self._resources.pop_all()

    def start(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Start every member that doesn't run, resume frozen ones, and wait until all serve."""
        if self._is_closed:
            raise RuntimeError("this cluster is closed, and has given up its ports: make a new LocalCluster")
        super().start(timeout_s)

    def client(self, *, credentials: "Credentials | None" = None, timeout_s: float = 30.0) -> "Client":
        """Return a new client of all members.  It is closed with the cluster."""
        from kvclient.sync import Client  # Users of other clients don't pay for this import.

        # Unless there is another member to try, a slow connection is no reason to give up.
        dial_timeout_s = timeout_s if len(self) == 1 else timeout_s / 6
        return self._clients.enter_context(
            Client(
                self.endpoints, credentials=credentials, timeout_s=timeout_s, dial_timeout_s=dial_timeout_s
            )
        )

    def close_clients(self) -> None:
        """Close all clients that `client` has returned."""
        self._clients.close()

    def close(self) -> None:
        """Close the clients, kill the members, and delete a temporary folder."""
        self._is_closed = True
        if self._pid == os.getpid():  # A forked child leaves all that to its parent.
            with self._resources:
                self._resources.callback(self.stop)
                self.close_clients()

    def _temporary_folder(self) -> Path:
        folder = Path(tempfile.mkdtemp(prefix="kvcluster-"))
        self._resources.callback(LEFTOVERS.discard, self)
        self._resources.callback(shutil.rmtree, folder, ignore_errors=True)
        LEFTOVERS.add(self, folder)
        return folder

    def _locked(self, folder: Path) -> Path:
        folder.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(folder, os.O_RDONLY)
        self._resources.callback(os.close, descriptor)
        try:
            lock_file(descriptor)
        except BlockingIOError:
            raise RuntimeError(f"another cluster is using the folder {folder}") from None
        return folder.absolute()

    def _reserve_ports(
        self, size: int | None, first_port: int | None, preferred_port: int
    ) -> list[list[int]]:
        path = self.directory / _PORTS_FILE
        saved_ports = _read_ports(path)
        if not saved_ports:
            _check_no_data(self.directory)
        if saved_ports and size not in (None, len(saved_ports)):
            raise ValueError(f"the cluster in {self.directory} has the size {len(saved_ports)}, not {size}")
        requested_ports = saved_ports or [[0, 0, 0] for _ in range(size or 1)]
        _check_range("the port", first_port, _MAX_PORT + 1 - len(requested_ports))
        if first_port:
            requested_ports = [
                [first_port + n, *member_ports[1:]] for n, member_ports in enumerate(requested_ports)
            ]
        elif preferred_port and not saved_ports and reserve_port(preferred_port):
            release_port(preferred_port)
            requested_ports[0][0] = preferred_port
        ports = [[self._reserve(port) for port in member_ports] for member_ports in requested_ports]
        if ports != saved_ports:
            write_file(path, json.dumps(ports).encode())
        return ports

    def _reserve(self, port: int) -> int:
        if port and not reserve_port(port):
            raise RuntimeError(f"the cluster needs the port {port}, which is in use or not allowed")
        port = port or free_port()
        self._resources.callback(release_port, port)
        return port


def _read_ports(path: Path) -> list[list[int]]:
    try:
        return [
            [int(client), int(peer), int(metrics)] for client, peer, metrics in json.loads(path.read_text())
        ]
    except FileNotFoundError:
        return []
    except (ValueError, TypeError):
        raise ValueError(f"{path} must list the client, peer and metrics port of each member") from None


def _check_no_data(folder: Path) -> None:
    """Refuse a folder with other data.  A new cluster there would seem to have lost those keys."""
    if (folder / "identity.json").exists() or (folder / "member" / "wal").exists():
        raise ValueError(f"{folder} is the data directory of a single kvnode or etcd: choose another folder")
    if any(folder.glob("m[1-9].data")):
        raise ValueError(f"{folder} has members, but no {_PORTS_FILE}: put it back, or choose another folder")


def _check_range(name: str, value: int | None, highest: int) -> None:
    if value is not None and not (isinstance(value, int) and 1 <= value <= highest):
        raise ValueError(f"{name} must be from 1 to {highest}, not {value!r}")
