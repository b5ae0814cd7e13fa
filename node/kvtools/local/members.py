"""Starts and stops the members of one cluster together, and finds their leader."""

from collections.abc import Iterable, Iterator
from typing import Generic, Self, TypeVar

from kvtools.local.member import START_TIMEOUT_S, Member, wait_until

__all__ = ["Members"]

M = TypeVar("M", bound=Member)


class Members(Generic[M]):
    """The initial members of a cluster.  A ``with`` block starts them, and kills them at its end."""

    def __init__(self, members: Iterable[M]) -> None:
        self.members = list(members)
        initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.flags["initial-cluster"] = initial_cluster

    @property
    def endpoints(self) -> list[str]:
        """The client URLs of all members, for any etcd client."""
        return [member.client_url for member in self.members]

    def __getitem__(self, position: int) -> M:
        return self.members[position]

    def __iter__(self) -> Iterator[M]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    def start(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Start every member that doesn't run, resume frozen ones, and wait until all serve."""
        for member in self.members:
            if not member.is_running:
                member.start()
            elif member.is_paused:
                member.resume()
        for member in self.members:
            member.wait_serving(timeout_s)
        # A member may serve before the others know its client URL. A client would then miss that member.
        client_urls = {
            url for member in self.members for url in member.flags["advertise-client-urls"].split(",")
        }
        for member in self.members:
            member.wait_knowing(client_urls, timeout_s)

    def stop(self) -> None:
        """Kill all running members, including frozen ones."""
        for member in self.members:
            member.kill()

    def close(self) -> None:
        self.stop()

    def leader(self, timeout_s: float = START_TIMEOUT_S) -> M:
        """Wait until a member leads, and return it."""
        found: M | None = None

        def one_leads() -> bool:
            nonlocal found
            found = next((member for member in self.members if member.is_running and member.leads()), None)
            return found is not None

        wait_until(one_leads, what="a member leads", timeout_s=timeout_s)
        assert found is not None
        return found

    def followers(self) -> list[M]:
        """Return the running members other than the leader."""
        leader = self.leader()
        return [member for member in self.members if member is not leader and member.is_running]

    def print_logs(self) -> None:
        """Print the end of each log. In a fixture's teardown, pytest shows it only for a failed test."""
        for member in self.members:
            state = "running" if member.is_running else f"exit {member.returncode}"
            print(f"===== log of {member.name} ({member.client_url}, {state})\n{member.log_tail}")

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
