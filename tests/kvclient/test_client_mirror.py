"""Mirror copies all existing keys, and then every change."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
from kvclient import CompactedError, everything, prefix
from kvclient._recipes.mirror import Mirror
from kvclient.aio import Client
from kvclient.txn import op_delete, op_put
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until


@pytest.fixture(scope="module")
def destination(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("destination")) as cluster:
        yield cluster
        cluster.print_logs()


async def contents(client: Client, keys: str) -> dict[str, str]:
    response = await client.range(prefix(keys) if keys else everything())
    return {kv.key.decode(): kv.value.decode() for kv in response.kvs}


async def until_contents_are(client: Client, keys: str, expected: dict[str, str]) -> None:
    async def are_equal() -> bool:
        return await contents(client, keys) == expected

    await until(are_equal)


@asynccontextmanager
async def running(mirror: Mirror) -> AsyncIterator[asyncio.Task[None]]:
    task = asyncio.create_task(mirror.run())
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_existing_keys_and_later_changes_are_copied(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    for number in range(5):
        await client.put(f"{space}{number}", str(number))
    async with Client(destination.endpoints) as target:
        mirror = Mirror(client, target, key_prefix=space)
        async with running(mirror):
            await until_contents_are(target, space, {f"{space}{n}": str(n) for n in range(5)})
            await client.txn(success=[op_put(space + "0", "new"), op_delete(space + "1")])
            await client.delete(space + "2")
            await client.put(space + "5", "5")
            await until_contents_are(
                target,
                space,
                {space + "0": "new", space + "3": "3", space + "4": "4", space + "5": "5"},
            )
        assert mirror.copied == 9


async def test_the_copies_can_have_another_prefix(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    await client.put(space + "a", "1")
    async with Client(destination.endpoints) as target:
        async with running(Mirror(client, target, key_prefix=space, destination_prefix=f"copy of {space}")):
            await until_contents_are(target, f"copy of {space}", {f"copy of {space}a": "1"})
        async with running(
            Mirror(client, target, key_prefix=space, destination_prefix="", extra_keys="keep")
        ):
            await until_contents_are(target, "a", {"a": "1"})


async def test_a_mirror_can_start_at_a_revision(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    await client.put(space + "old", "1")
    revision = await client.put(space + "new", "2")
    async with (
        Client(destination.endpoints) as target,
        running(Mirror(client, target, key_prefix=space, start_revision=revision)),
    ):
        await until_contents_are(target, space, {space + "new": "2"})


async def test_large_transactions_are_split(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    async with Client(destination.endpoints) as target:
        mirror = Mirror(client, target, key_prefix=space, max_operations=3)
        async with running(mirror):
            await client.txn(success=[op_put(f"{space}{number}", "v") for number in range(10)])
            await until_contents_are(target, space, {f"{space}{number}": "v" for number in range(10)})


async def test_a_mirror_fails_if_its_start_revision_is_compacted(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    revision = await client.put(space + "k", "1")
    later = await client.put(space + "k", "2")
    await client.compact(later)
    async with Client(destination.endpoints) as target:
        with pytest.raises(CompactedError):
            await asyncio.wait_for(Mirror(client, target, start_revision=revision).run(), DEADLINE_S)


async def test_many_large_values_are_copied(
    client: Client, destination: ClusterProcesses, space: str
) -> None:
    for number in range(12):
        await client.put(f"{space}{number}", "x" * 300_000)
    async with Client(destination.endpoints) as target, running(Mirror(client, target, key_prefix=space)):
        await until_contents_are(target, space, {f"{space}{number}": "x" * 300_000 for number in range(12)})


async def test_keys_that_only_the_copy_has_need_a_choice(
    client: Client, destination: ClusterProcesses, kvctl, space: str
) -> None:
    await client.put(space + "kept", "new")
    async with Client(destination.endpoints) as target:
        before = {space + "deleted": "old", space + "kept": "old"}
        await target.txn(success=[op_put(key, value) for key, value in before.items()])
        done = await asyncio.to_thread(kvctl, "make-mirror", "--prefix", space, destination.endpoints[0])
        assert (done.code, f"1, such as '{space}deleted'" in done.error_text) == (1, True)
        flat = "--prefix", space, "--no-dest-prefix", "--extra-keys=delete"
        done = await asyncio.to_thread(kvctl, "make-mirror", *flat, destination.endpoints[0])
        assert (done.code, "other keys would be deleted" in done.error_text) == (128, True)
        assert await contents(target, space) == before
        async with running(Mirror(client, target, key_prefix=space, extra_keys="keep")):
            await until_contents_are(target, space, before | {space + "kept": "new"})
        async with running(Mirror(client, target, key_prefix=space, extra_keys="delete")):
            await until_contents_are(target, space, {space + "kept": "new"})
        await client.put(space + "kept", "newer")
        async with running(Mirror(client, target, key_prefix=space)):
            await until_contents_are(target, space, {space + "kept": "newer"})
