"""The relay's end doesn't hide why a test has ended."""

import pytest
from kvtest.members.peer_relay import PeerRelay
from kvtest.ports import free_ports


async def test_an_error_gets_through_although_the_member_has_stopped() -> None:
    own, stopped = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    with pytest.raises(TimeoutError):
        async with PeerRelay(own, stopped):
            raise TimeoutError
