"""The demo's step that depends on timing. ``.ci/run`` runs the whole demo."""

import runpy
from pathlib import Path
from unittest.mock import AsyncMock

from kvclient.errors import KvClientError


async def test_the_writer_of_the_demo_repeats_a_write_that_the_killed_leader_did_not_answer() -> None:
    client = AsyncMock(**{"txn.side_effect": [KvClientError("Stream removed"), None]})
    counter = runpy.run_path(str(Path(__file__).with_name("demo.py")))["Counter"](client)
    await counter._write(1)
    first, second = client.txn.await_args_list
    assert first == second
    assert counter.stored == [1]
