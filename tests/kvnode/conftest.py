from collections.abc import Callable, Iterator

import pytest
from kvtest.processes import MemberProcess


@pytest.fixture
def start() -> Iterator[Callable[[MemberProcess], MemberProcess]]:
    """Start a member, and kill it after the test."""
    started: list[MemberProcess] = []

    def start(member: MemberProcess) -> MemberProcess:
        started.append(member)
        member.start()
        member.wait_serving()
        return member

    yield start
    for member in started:
        member.kill()
        print(member.log_tail)
