"""The part of `make hunt NAME=chaos` that runs docs/examples, without the need for root."""

import asyncio
from pathlib import Path

import pytest
from kvclient.aio import Client
from kvtest.chaos.examples import Examples
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


@pytest.mark.nightly
async def test_the_examples_outlive_an_outage(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    def wait_for(text: str) -> None:
        logs = [tmp_path / f"example-leader-{number}.log" for number in (1, 2)]
        wait_until(lambda: any(log.exists() and text in log.read_text() for log in logs), what=text)

    examples, is_ending = Examples(tmp_path), asyncio.Event()
    request.addfinalizer(examples.close)
    with ClusterProcesses(tmp_path) as cluster:
        async with Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
            feeding = asyncio.create_task(examples.run(client, is_ending))
            await asyncio.to_thread(wait_for, "leads")
            cluster.stop()
            await asyncio.to_thread(wait_for, "no longer leads")
            await asyncio.to_thread(cluster.start)
            is_ending.set()
            await feeding
            assert examples.jobs
            assert await examples.finish(client) == []
