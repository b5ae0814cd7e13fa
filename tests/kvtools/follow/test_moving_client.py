"""A client whose Secret changes from a cluster to its standby."""

from pathlib import Path

import pytest
from kvclient import WatchCanceledError
from kvclient._services.follow import control
from kvclient._transport.connection import ConnectionOptions
from kvclient.aio import Client
from kvtest.following import following
from kvtest.waiting import DEADLINE_S

pytestmark = pytest.mark.outside


async def test_only_a_watch_that_was_ahead_of_the_standby_ends(start, connect, tmp_path: Path, monkeypatch):
    source, standby = connect(start()), connect(start(max_feature_level="2"))  # It skips no revisions.
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    (tmp_path / "endpoints").write_text(source.endpoints[0])
    connecting = ConnectionOptions(dial_timeout_s=DEADLINE_S)
    async with (
        Client.from_env(timeout_s=DEADLINE_S, connecting=connecting) as client,
        client.lock("lock", ttl_s=600) as lock,
        client.watch_prefix("kept", timeout_s=DEADLINE_S) as kept,
        client.watch_prefix("lost", timeout_s=DEADLINE_S) as ahead,
    ):
        async with following(source, standby):
            pass
        await control.force_switch(standby)
        await source.put("lost", "")
        await anext(ahead)
        await standby.put("kept", "new")
        (tmp_path / "endpoints").write_text(standby.endpoints[0])
        assert (await anext(kept)).record.text == "new"
        with pytest.raises(WatchCanceledError, match="at revision 2, but this watch had reached 3"):
            await anext(ahead)
        assert await lock.owned()
