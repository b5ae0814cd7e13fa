"""The operator's client with a real member that gets a reader."""

from pathlib import Path

import pytest
from kvoperator.clients.member import MemberClient
from kvoperator.errors import MemberRefusedError
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses


async def test_a_reader_is_listed_apart_from_voters_and_learners(
    tmp_path: Path,
) -> None:
    client, url = MemberClient(), f"http://127.0.0.1:{free_port()}"
    with ClusterProcesses(tmp_path, 1) as cluster:
        added = await client.add_reader(cluster.endpoints, url)
        with pytest.raises(MemberRefusedError, match="already exists"):
            await client.add_reader(cluster.endpoints, url)
        for _ in range(30):  # on a busy machine, the member may miss the short timeout for reads
            if membership := (await client.observe(dict(enumerate(cluster.endpoints)))).membership:
                break
        assert membership is not None
        assert (len(membership.members), membership.learners) == (1, ())
        assert [(one.id, one.peer_urls) for one in membership.readers] == [(added, (url,))]
        await client.remove(cluster.endpoints, added)
