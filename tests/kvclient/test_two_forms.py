"""The synchronous and the asynchronous client have one API."""

import ast
import asyncio
import inspect
import queue
import re
from unittest import mock

import kvclient
import pytest
from kvclient import CompactedError, Credentials, LockTimeoutError, aio, sync
from kvclient.txn import compare_create, op_delete, op_get, op_put
from kvnode.pb import kv_pb2, rpc_pb2
from kvtest.documents import blocks
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


#: The words that differ in the annotations of the two clients, because only one of them can await.
TWIN_TYPES = {
    r"kvclient\.(sync|aio|_services|_recipes)(\.[a-z_]+)*\.": "",
    r"Candidate": "Election",
    r"HasLease": "Lease",
    r"AsyncGenerator\[(.*), None\]": r"Iterator[\1]",
}


def shape(function: object) -> tuple[list[object], str]:
    """The arguments, and the type of the result."""
    signature = inspect.signature(function)
    arguments = [(name, each.kind, each.default) for name, each in signature.parameters.items()]
    result = inspect.formatannotation(signature.return_annotation)
    for pattern, replacement in TWIN_TYPES.items():
        result = re.sub(pattern, replacement, result)
    return [each for each in arguments if each[0] != "self"], result


@pytest.mark.parametrize("name", [*sync.__all__, "quotas"])
def test_asyncio_has_every_method_with_the_same_arguments_and_result(name: str) -> None:
    if name == "quotas":
        ours, other = type(sync.Client().quotas), type(aio.Client().quotas)
    else:
        ours, other = getattr(sync, name), getattr(aio, "Candidate" if name == "Election" else name)
    for member, value in inspect.getmembers(ours):
        if not member.startswith("_"):
            twin = getattr(other, member)
            if inspect.isroutine(value):
                assert shape(value) == shape(twin), member


async def result(value: object) -> object:
    return await value if inspect.isawaitable(value) else value


@pytest.fixture(params=["sync", "aio"])
async def either(request, single: ClusterProcesses, space: str):
    """Each client, under the prefix `space`."""
    kv = {"sync": sync, "aio": aio}[request.param].Client(single.endpoints, prefix=space, **PATIENT)
    yield kv
    await result(kv.close())


async def test_both_clients_return_plain_values(either) -> None:
    revision = await result(either.put("code", "4711", timeout_s=DEADLINE_S))
    record = kvclient.Record("code", b"4711", revision, revision, 1, 0)
    assert await result(either.get("code")) == record
    assert await result(either.get("code", is_serializable=True, timeout_s=DEADLINE_S)) == record
    claims = await asyncio.gather(*(result(either.delete("code")) for _ in range(5)))
    assert sorted(claims) == [False] * 4 + [True]
    for is_first in True, False:
        done = await result(either.txn([compare_create("a", "=", 0)], [op_put("a", "1")], [op_get("a")]))
        assert (type(done), bool(done), done.succeeded) == (kvclient.TxnResult, is_first, is_first)
    assert done.responses[0].response_range.kvs[0].mod_revision <= done.header.revision
    watch = either.watch("code", start_revision=revision)
    change = await anext(watch) if isinstance(watch, aio.Watch) else next(watch)
    assert change == kvclient.Change(record, False)
    await result(watch.close())


async def test_only_everything_deletes_every_key(either) -> None:
    await result(either.put("a", "1"))
    for slip in (
        lambda: either.delete_prefix(""),
        lambda: either.delete(kvclient.prefix("")),
        lambda: either.delete(kvclient.from_key(b"")),
        lambda: either.txn([], [op_delete(kvclient.prefix(""))]),
    ):
        with pytest.raises(ValueError, match=r"delete kvclient\.everything"):
            await result(slip())
    assert await result(either.delete(kvclient.everything())) is True
    await result(either.put("a", "1"))
    await result(either.txn([], [op_delete(kvclient.everything())]))
    assert await result(either.count_prefix("")) == 0


async def test_a_swap_keeps_the_lease_unless_it_names_one(either) -> None:
    async def lease_id() -> int:
        return (await result(either.get("a"))).lease_id

    assert not await result(either.compare_and_swap("a", "missing", "1"))
    assert await result(either.compare_and_swap("a", None, "1", ttl_s=600))
    first = await lease_id()
    assert await result(either.compare_and_swap("a", "1", "2"))
    assert await result(either.compare_and_swap("a", await result(either.get("a")), "3"))
    assert await lease_id() == first != 0
    assert await result(either.compare_and_swap("a", "3", "4", ttl_s=600))
    assert await lease_id() not in (first, 0)
    assert await result(either.compare_and_swap("a", "4", "5", lease=0))
    assert await result(either.compare_and_swap("a", "5", "6"))
    assert await lease_id() == 0


def test_the_clients_add_nothing_to_etcds_messages() -> None:
    assert not hasattr(kv_pb2.KeyValue, "text")
    assert not hasattr(rpc_pb2.TxnResponse, "__bool__")


class Awaited(ast.NodeTransformer):
    """Rewrites a program for the synchronous client as a user would: with ``await`` and ``async``."""

    def visit_ImportFrom(self, node: ast.ImportFrom) -> ast.AST:
        node.module = node.module.replace("kvclient.sync", "kvclient.aio")
        return node

    def visit_Lambda(self, node: ast.Lambda) -> ast.AST:
        return node

    visit_ClassDef = visit_Lambda  # noqa: N815  the name that ast calls

    def visit_Call(self, node: ast.Call) -> ast.AST:
        return ast.Await(ast.Call(ast.Name("result", ast.Load()), [self.generic_visit(node)], []))

    def visit_With(self, node: ast.With) -> ast.AST:
        return ast.AsyncWith(**vars(self.generic_visit(node)))

    def visit_For(self, node: ast.For) -> ast.AST:
        self.generic_visit(node)
        node.iter = ast.Call(ast.Name("items", ast.Load()), [node.iter], [])
        return ast.AsyncFor(**vars(node))


async def items(source):
    if hasattr(source, "__aiter__"):
        async for item in source:
            yield item
    else:
        for item in source:
            yield item


EXAMPLES = [
    block
    for block in blocks("python")
    if re.search(r"guides/(applications|recipes)\.md", str(block)) and "kvclient.sync" in block.text
]


@pytest.mark.parametrize("example", EXAMPLES, ids=str)
async def test_an_example_of_the_manual_prints_the_same_on_both_clients(
    example, single, space, capsys
) -> None:
    def program(own: str) -> str:
        """Each run uses the test's member, with separate keys."""
        text = re.sub(
            r'"127.0.0.1:2379"(?:, prefix=("[^"]*"))?', r"ENDPOINTS, prefix=OWN + str(\1)", example.text
        )
        return f"ENDPOINTS, OWN = {single.endpoints!r}, {space + own!r}\n{text}"

    await asyncio.to_thread(exec, program("sync"), {"__name__": "example"})
    printed = capsys.readouterr().out
    tree = ast.fix_missing_locations(Awaited().visit(ast.parse(program("aio"))))
    code = compile(tree, str(example), "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await eval(code, {"__name__": "example", "result": result, "items": items})
    assert capsys.readouterr().out == printed


async def test_records_prefixes_and_leases(client: aio.Client, space: str) -> None:
    async with client.lease(ttl_s=600) as lease:
        await client.put(space + "a", "grüß", lease=lease)
        record = await client.get(space + "a")
        assert (type(record), record.text, record.lease_id) == (kvclient.Record, "grüß", lease.id)
    assert not lease.is_lost
    lease = client.lease(600)
    assert await client.compare_and_swap(space + "b", None, "v", lease=lease)
    await lease.refresh()
    assert await lease.keys() == [each.key for each in await client.get_prefix(space)] == [space + "b"]
    assert await client.delete_prefix(space) == 1
    await lease.revoke()
    assert await lease.remaining_ttl() == -1


async def test_tasks_share_a_lock(client: aio.Client, space: str) -> None:
    lock = client.lock(space + "lock", ttl_s=600)

    async def count() -> None:
        async with lock:
            record = await client.get(space)
            await client.put(space, (record.text if record else "") + "x")

    await asyncio.gather(*(count() for _ in range(4)))
    assert (await client.get(space)).text == "xxxx"
    assert await lock.acquire(timeout=0)
    assert not await lock.acquire(blocking=False)
    with pytest.raises(LockTimeoutError):
        await client.lock(space + "lock", timeout_s=0).__aenter__()
    await lock.refresh()
    assert (await lock.owned(), await lock.locked()) == (True, True)
    releasing = asyncio.create_task(lock.release())
    await asyncio.sleep(0)
    releasing.cancel()
    assert await lock.acquire(timeout=DEADLINE_S)
    await lock.release()


async def test_candidates_take_turns(client: aio.Client, space: str) -> None:
    second = client.election(space)
    async with client.election(space) as first:
        assert await first.campaign("one")
        assert not await second.campaign("two", timeout_s=0)
        await first.proclaim("uno")
        assert (first.is_leader, second.revision, (await second.leader()).text) == (True, 0, "uno")
        token = first.revision
    assert await second.campaign("two", timeout_s=0)
    assert second.revision > token
    await second.resign()
    assert await client.get_prefix(space) == []


async def test_a_watch_goes_on_after_a_timeout(client: aio.Client, space: str) -> None:
    with sync.Client(client.endpoints, **PATIENT) as kv, kv.watch(space, timeout_s=0.01) as blocking:
        async with client.watch_prefix(space, timeout_s=0.01) as watch:
            readers = (lambda: anext(watch), lambda: asyncio.to_thread(next, blocking))
            for read in readers:
                with pytest.raises(TimeoutError, match="no change"):
                    await read()
            kv.put(space, "v")
            for read in readers:
                change = TimeoutError()
                while isinstance(change, TimeoutError):
                    (change,) = await asyncio.gather(read(), return_exceptions=True)
                assert change.record.text == "v"


async def test_callbacks_get_all_changes_even_if_they_fail(client: aio.Client, space: str, caplog) -> None:
    of_thread, of_task = queue.Queue(), asyncio.Queue()

    def in_thread(change: kvclient.Change) -> None:
        of_thread.put(kv.get(space, revision=change.record.mod_revision).text)
        raise SystemExit if change.record.text == "a" else KeyError

    async def in_task(change: kvclient.Change) -> None:
        await of_task.put(change.record.text)
        raise asyncio.CancelledError if change.record.text == "a" else KeyError

    with sync.Client(client.endpoints, **PATIENT) as kv, kv.watch(space, callback=in_thread) as blocking:
        async with client.watch(space, callback=in_task):
            for value in "ab":
                kv.put(space, value)
                assert of_thread.get(timeout=DEADLINE_S) == await of_task.get() == value
        with pytest.raises(RuntimeError, match="can't be iterated"):
            next(blocking)
        with pytest.raises(TypeError, match="can't await"):
            kv.watch(space, callback=in_task)
        with pytest.raises(ValueError, match="not both"):
            kv.watch(space, callback=print, timeout_s=1)
    assert [record.name for record in caplog.records].count("kvclient._services.callbacks") == 4


async def test_a_callback_gets_a_write_that_follows_at_once(client: aio.Client, space: str) -> None:
    changes = asyncio.Queue()
    for value in "abc":
        watch = client.watch_prefix(space, callback=changes.put)
        await client.put(space, value)
        assert (await asyncio.wait_for(changes.get(), DEADLINE_S)).record.text == value
        await watch.close()


async def test_a_failed_watch_with_a_callback_says_so(client: aio.Client, space: str) -> None:
    await client.compact(await client.put(space, ""))
    with sync.Client(client.endpoints, **PATIENT) as kv:
        blocking, watch = (one.watch_prefix(space, start_revision=1, callback=print) for one in (kv, client))
        await asyncio.to_thread(wait_until, lambda: blocking.error and watch.error, what="both fail")
        with pytest.raises(CompactedError):
            blocking.close()
        with pytest.raises(CompactedError):
            await watch.close()


def test_a_client_serves_one_event_loop_at_a_time(single: ClusterProcesses, space: str) -> None:
    client = aio.Client(single.endpoints, credentials=Credentials("any", "any"), **PATIENT)

    async def use() -> None:
        await asyncio.gather(client.put(space, ""), client.put(space, ""))
        with pytest.raises(RuntimeError, match="its own client"):
            await asyncio.to_thread(asyncio.run, client.get(space))

    def run(work):
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # leaves pytest's loop alone
            return runner.run(work)

    run(use())
    run(use())
    assert run(client.get(space)).version == 4
    run(client.close())
    with pytest.raises(kvclient.ClientClosedError):
        run(client.get(space))


@pytest.mark.parametrize("kind", [sync.Client, aio.Client])
def test_a_mock_takes_what_the_client_takes(kind: type) -> None:
    kv = mock.create_autospec(kind, instance=True)
    assert [name for name in dir(kind()) if name[0] != "_" and not hasattr(kv, name)] == []
    kv.lease()
    kv.lease(ttl_s=30)
    kv.lock("name", timeout_s=1)
    with pytest.raises(TypeError):
        kv.lease(seconds=30)
