"""A cluster that has a reader follows a source."""

from collections.abc import Callable

import pytest
from kvclient._services.client import Client
from kvtest.following import following
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

pytestmark = pytest.mark.outside


async def test_the_follower_prefers_a_voter_and_the_reader_passes_writes_on(
    start: Callable[..., ClusterProcesses],
) -> None:
    old, new = start(), start()
    urls = [new.add_reader().client_url, new[0].client_url]
    async with (
        Client(old.endpoints, timeout_s=DEADLINE_S) as source,
        Client(urls, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as target,
        Client(urls[0], timeout_s=DEADLINE_S) as reader,
    ):
        await source.put("before", "1")
        async with following(source, target):
            # Not a read, which goes to the next endpoint too if it takes a second.
            answering_id = (await target.put("asked", "who")).header.member_id
            assert answering_id == new[0].status().header.member_id
            revision = (await reader.put("passed", "on")).header.revision
            for client in (source, reader):
                assert (await client.range("passed")).kvs[0].mod_revision == revision
