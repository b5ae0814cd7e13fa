"""Typed live settings."""

import asyncio
import gc
import json
import subprocess
import sys
import traceback
import weakref
from dataclasses import dataclass

import pytest
from kvclient import aio, sync
from kvclient.txn import op_put
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, until, wait_until
from pydantic import BaseModel, Json, model_validator

ETCD = program("etcd")


class Database(BaseModel):
    host: str = "localhost"
    port: int = 5432


class Shop(BaseModel):
    low: int = 0
    high: int = 10
    db: Database = Database()
    ports: Json[list[int]] = []

    @model_validator(mode="after")
    def is_in_order(self):
        if self.low > self.high:
            raise ValueError("low is above high")
        return self


@pytest.fixture
def kv(single):
    with sync.Client(single.endpoints) as client:
        yield client


def test_keys_become_fields_and_a_transaction_is_one_edit(kv, space):
    kv.put(space + "db/port", "1")
    kv.put(space + "ports", "[80, 443]")
    with kv.settings(space, Shop) as settings:
        assert settings.current == Shop(db=Database(port=1), ports="[80, 443]")
        assert settings.current is settings.current
        kv.txn(success=[op_put(space + "low", "20"), op_put(space + "high", "30")])
        wait_until(lambda: (settings.current.low, settings.current.high) == (20, 30))
        kv.delete_prefix(space)
        wait_until(lambda: settings.current == Shop())


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("high", "hunter2", "valid integer"),
        ("db/port", "hunter2", "valid integer"),
        ("ports", '[1, "hunter2"]', "valid integer"),
        ("low", "11", "low is above high"),
        ("high", b"\xff", "not UTF-8"),
        ("low/deeper", "1", "is also a key"),
    ],
)
def test_a_bad_edit_is_logged_once_with_its_key_and_changes_nothing(kv, space, caplog, name, value, reason):
    kv.put(space + "low", "5")
    with kv.settings(space, Shop) as settings:
        kv.put(space + name, value)
        wait_until(lambda: caplog.messages, what="it is logged without a read")
        assert settings.current == Shop(low=5)
        assert settings.problem.startswith(f"{space}{name}: ")
        assert reason in settings.problem
        assert [settings.problem in message for message in caplog.messages] == [True]
        assert "hunter2" not in caplog.text.replace(space, "")
        kv.delete(space + name)
        wait_until(lambda: not settings.problem)


async def test_bad_settings_at_the_start_raise_without_their_values(client, kv, space):
    kv.put(space + "high", "hunter" + "2")
    with pytest.raises(ValueError, match=f"{space}high: "):
        kv.settings(space, Shop)
    settings = client.settings(space, Shop)
    with pytest.raises(ValueError, match=f"{space}high: ") as caught:
        await settings.start()
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))
    kv.put(space + "high", "2")
    async with settings:
        assert settings.current.high == 2
    kv.put(space + "high", "many")
    with pytest.raises(ValueError, match=f"{space}high: "):  # an earlier run's settings don't count
        await settings.start()


async def test_any_function_can_be_the_model(client, space, caplog):
    seen = []

    def limit(values):
        seen.append(json.loads(values.get("limit", "1")))
        return seen[-1]

    async with client.settings(space, limit) as settings:
        await client.put(space + "limit", "2")
        await until(lambda: seen == [1, 2])
        await client.put(space + "limit", "{")
        await until(lambda: f"{space}limit: JSONDecodeError" in caplog.text)
        assert settings.current == 2


def test_a_missing_key_and_a_wrong_model_are_named(kv, space):
    class Needs(BaseModel):
        token: str

    @dataclass
    class Plain:
        token: str

    with pytest.raises(ValueError, match=f"{space}token: Field required"):
        kv.settings(space, Needs)
    for model in Plain, Shop():
        with pytest.raises(TypeError, match="a pydantic model, or a function"):
            kv.settings(space, model)


def test_a_prefix_without_its_slash_is_named_instead_of_giving_the_defaults(kv, space):
    kv.put(space + "shop/low", "3")
    with pytest.raises(ValueError, match=f"{space}shop/low: .* use the prefix '{space}shop/'"):
        kv.settings(space + "shop", Shop)
    kv.put(space + "shop.low", "4")
    kv.put(space + "shop//stray", "")
    for start, low in ("shop.", 4), ("shop/", 3):
        with kv.settings(space + start, Shop) as settings:
            assert settings.current.low == low


FORKS = """
import logging, os, sys, threading
from kvclient.sync import Client

kv, key = Client(sys.argv[1], timeout_s=120, dial_timeout_s=120), sys.argv[2] + "n"
settings = kv.settings(sys.argv[2], lambda values: int(values.get("n", 1)))
assert "pydantic" not in sys.modules
if pid := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
logged = threading.Event()
logging.getLogger("kvclient.settings").addFilter(lambda _: logged.set())
assert settings.current == 1
kv.put(key, "bad")
assert logged.wait(120) and settings.current == 1
os._exit(0)
"""


def test_a_forked_worker_logs_bad_edits_too(single, space):
    subprocess.run([sys.executable, "-c", FORKS, single.endpoints[0], space], check=True, timeout=DEADLINE_S)


IDLE_WORKER = """
import logging, os, sys
from kvclient.sync import Client

logging.disable(logging.ERROR)
kv = Client(sys.argv[1], timeout_s=120, dial_timeout_s=120)
kv.put("s/db", "old")
settings = kv.settings("s/", lambda values: (values["db"], int(values.get("n", 1))))
reader, writer = os.pipe()
if not (pid := os.fork()):
    os.read(reader, 1)
    os._exit(settings.current != ("new", 1))
kv.put("s/db", "between")
kv._thread.run(kv._client.compact(kv.put("elsewhere", "")))
for key, value in ("s/db", "new"), ("s/n", "bad"), ("s/db", "too late"), ("elsewhere", ""):
    kv.put(key, value)
os.write(writer, b"!")
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


@pytest.mark.parametrize(
    "command", [None, pytest.param([ETCD], marks=pytest.mark.skipif(not ETCD, reason="no etcd"))]
)
def test_an_idle_forked_worker_has_the_last_good_settings(tmp_path, command):
    with ClusterProcesses(tmp_path, command=command) as cluster:
        subprocess.run(
            [sys.executable, "-c", IDLE_WORKER, *cluster.endpoints], check=True, timeout=DEADLINE_S
        )


async def test_a_good_edit_counts_even_if_a_bad_one_follows_at_once(single, kv, space):
    async with aio.Client(single.endpoints) as client, client.settings(space, Shop) as of_task:
        with kv.settings(space, Shop) as of_thread:
            for low in range(1, 4):
                kv.delete(space + "high")  # These calls block the event loop, so its view skips states.
                kv.put(space + "low", str(low))
                kv.put(space + "high", "many")
                await until(lambda low=low: of_task.current == of_thread.current == Shop(low=low))
                await until(lambda: of_task.problem and of_thread.problem)


async def test_dropped_settings_end_but_a_view_with_a_callback_goes_on(client, kv, space):
    seen = []
    kv.view(space, callback=lambda state: seen.append(state.text("low", "")))
    of_thread, of_task = kv.settings(space, Shop), await client.settings(space, Shop).start()
    thread, tasks = of_thread._calling, [of_task._callback_task, of_task._tracker._task]
    del of_thread, of_task
    await until(lambda: gc.collect() >= 0 and not thread.is_alive() and all(map(asyncio.Task.done, tasks)))
    kv.put(space + "low", "1")
    await until(lambda: "1" in seen)


async def test_dropped_settings_with_a_function_go_on_until_the_client_closes(single, space):
    of_thread, of_task = {}, {}
    async with aio.Client(single.endpoints) as client:
        with sync.Client(single.endpoints) as kv:
            dropped = [
                kv.settings(space, of_thread.update),
                await client.settings(space, of_task.update).start(),
            ]
            references = [weakref.ref(dropped.pop()) for _ in range(2)]
            gc.collect()
            kv.put(space + "low", "1")
            await until(lambda: of_thread == of_task == {"low": "1"})
    await until(lambda: gc.collect() >= 0 and [reference() for reference in references] == [None, None])
