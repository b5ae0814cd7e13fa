"""Runs the checks of each client program with etcd, which tests the program, and with kvnode."""

import contextlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from kvtest.certificates import TestAuthority
from kvtest.compat.foreign import PROGRAMS, Talk
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses, MemberFiles, MemberProcess
from kvtest.programs import program
from kvtest.waiting import wait_until

SIDES = ("etcd", "kvnode")

#: The default is ten minutes, too long for the checks of progress notifications.
_FLAGS = {"watch-progress-notify-interval": "1s"}

#: In etcd 3.6, only the member that received a transaction refuses it for lack of permission to read. The
#: others drop its ranges before they check permissions, so they apply it.
_KNOWN_TO_DIFFER = {("etcd", "spare")}


class Members:
    """The clusters that a program works with, and the actions that it can request."""

    def __init__(self, directory: Path, side: str) -> None:
        self._directory = directory
        self._side = side
        self._clusters: dict[str, ClusterProcesses] = {}
        self._ends = contextlib.ExitStack()
        self._others: dict[str, dict[str, Any]] = {}
        self._joining: MemberProcess | None = None
        self._killed: MemberProcess | None = None
        self.main = self._start("main", flags=_FLAGS)
        self._actions: dict[str, Callable[[], Any]] = {
            "kill-leader": self._kill_leader,
            "restart": self._restart,
            "new-member": self._new_member,
            "start-member": self._start_member,
            "drop-member": self._drop_member,
            "cluster spare": lambda: self._other("spare"),
            "cluster small": lambda: self._other("small", flags={"quota-backend-bytes": str(8 << 20)}),
            # With an authority for client certificates, etcd would require one.
            "cluster tls": lambda: self._other(
                "tls", flags={"client-cert-auth": "false", "trusted-ca-file": ""}, is_tls=True
            ),
            "cluster mtls": lambda: self._other("mtls", is_tls=True),
        }

    def assert_alike(self) -> None:
        """Check that the members of each cluster have the same data once they have applied everything."""
        for name, cluster in self._clusters.items():
            if (self._side, name) in _KNOWN_TO_DIFFER:
                continue
            hashes: set[tuple[int, int, int]] = set()

            def are_alike(
                cluster: ClusterProcesses = cluster, hashes: set[tuple[int, int, int]] = hashes
            ) -> bool:
                hashes.clear()
                for answer in (member.hash_kv() for member in cluster):
                    hashes.add((answer.hash_revision, answer.compact_revision, answer.hash))
                return len(hashes) == 1

            with contextlib.suppress(TimeoutError):
                wait_until(are_alike, what="equal hashes")
            assert len(hashes) == 1, f"members of {name} differ in (revision, compacted, hash): {hashes}"

    @property
    def greeting(self) -> dict[str, Any]:
        return addresses(self.main)

    def answer(self, what: str) -> Any:
        """Carry out the action that a program requested and return the result."""
        return self._actions[what]()

    def stop(self) -> None:
        if self._side == "kvnode":
            self.main.print_logs()
        self._ends.close()

    def _start(self, name: str, *, flags: dict[str, str], tls: MemberFiles | None = None) -> ClusterProcesses:
        command = None
        if self._side == "etcd":
            path = program("etcd")
            if path is None:
                pytest.fail("no etcd: `tests/tools/kube/kube build` makes one, or KVTEST_ETCD names one")
            command = [path]
        directory = self._directory / name
        directory.mkdir(exist_ok=True)
        cluster = ClusterProcesses(directory, 3, command=command, flags=flags, tls=tls)
        for member in cluster:
            scheme = "https" if tls else "http"
            member.flags["listen-client-http-urls"] = f"{scheme}://127.0.0.1:{free_port()}"
        self._clusters[name] = self._ends.enter_context(cluster)
        return cluster

    def _other(self, name: str, *, flags: dict[str, str] | None = None, is_tls: bool = False) -> Any:
        """Return another cluster, always the same for a name. Its client certificate belongs to root."""
        if name not in self._others:
            certificate: dict[str, Any] = {}
            server = None
            if is_tls:
                authority = TestAuthority(self._directory / name)
                server, root = authority.issue("server"), authority.issue("root")
                certificate = {
                    "ca_file": str(root.ca_file),
                    "cert_file": str(root.cert_file),
                    "key_file": str(root.key_file),
                }
            cluster = self._start(name, flags=flags or {}, tls=server)
            self._others[name] = addresses(cluster) | certificate
        return self._others[name]

    def _kill_leader(self) -> str:
        leader = self.main.leader()
        leader.kill()
        self._killed = leader
        return leader.client_url

    def _restart(self) -> None:
        """Restart the member that was killed."""
        assert self._killed is not None
        self._killed.start()
        self._killed.wait_serving()

    def _new_member(self) -> dict[str, str]:
        self._joining = self.main.new_member()
        return {"peer_url": self._joining.peer_url, "client_url": self._joining.client_url}

    def _start_member(self) -> None:
        assert self._joining is not None
        self._joining.start()
        self._joining.wait_listening()
        if self._side == "etcd":
            # If its first attempt to publish its name times out, a new member of etcd may never serve.
            outcome = r"(published|failed to publish) local member"
            if wait_until(lambda: re.search(outcome, self._joining.log_text))[1] != "published":
                self._joining.kill()
                self._joining.start()
                self._joining.wait_listening()

    def _drop_member(self) -> None:
        assert self._joining is not None
        self._joining.kill()
        self.main.members.remove(self._joining)
        self._joining = None


def addresses(cluster: ClusterProcesses) -> dict[str, Any]:
    """Return the URLs of the members for gRPC and for JSON."""
    return {
        "endpoints": cluster.endpoints,
        "gateways": [member.flags["listen-client-http-urls"] for member in cluster],
    }


@dataclass(frozen=True, slots=True)
class Session:
    """A running program and the members that it works with."""

    talk: Talk
    members: Members


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Make one test for each check of each program on each side, and one for a program that is not built."""
    if "session" not in metafunc.fixturenames:
        return
    pairs = [(foreign, side) for foreign in PROGRAMS for side in SIDES]
    if "check" not in metafunc.fixturenames:
        names, cases = (
            ["session"],
            [pytest.param((foreign.name, side), id=f"{foreign.name}-{side}") for foreign, side in pairs],
        )
    else:
        names, cases = (
            ["session", "check"],
            [
                pytest.param((foreign.name, side), check, id=f"{foreign.name}-{side}-{check}")
                for foreign, side in pairs
                for check in foreign.checks() or [None]
            ],
        )
    metafunc.parametrize(names, cases, indirect=["session"], scope="session")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the tests of a session together. pytest would group them by check."""
    sessions = [(foreign.name, side) for foreign in PROGRAMS for side in SIDES]
    places = {
        place: sessions.index(item.callspec.params["session"])
        for place, item in enumerate(items)
        if isinstance(item, pytest.Function)
        and hasattr(item, "callspec")
        and "session" in item.callspec.params
    }
    ordered = [items[place] for place in sorted(places, key=lambda place: (places[place], place))]
    for place, item in zip(places, ordered, strict=True):
        items[place] = item


@pytest.fixture(scope="session")
def session(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    """Start a program that runs its selected checks on one side."""
    name, side = request.param
    foreign = next(foreign for foreign in PROGRAMS if foreign.name == name)
    if foreign.checks() is None:
        pytest.fail("outdated or missing: run `make nightly NAME=ecosystem/clients`", pytrace=False)
    selected = [
        item.callspec.params["check"]
        for item in request.session.items
        if isinstance(item, pytest.Function)
        and hasattr(item, "callspec")
        and item.callspec.params.get("session") == request.param
        and "check" in item.callspec.params
    ]
    directory = tmp_path_factory.mktemp(f"{name}-{side}")
    with contextlib.ExitStack() as ends:
        members = Members(directory, side)
        ends.callback(members.stop)
        talk = Talk(foreign, selected, members.greeting, members.answer, directory / "program.log")
        yield Session(ends.enter_context(talk), members)
