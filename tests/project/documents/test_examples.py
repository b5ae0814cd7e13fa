"""The programs in docs/examples work."""

import asyncio
import runpy
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import uvicorn
from kvclient import Client
from kvtest.documents import ROOT
from kvtest.ports import free_ports
from kvtest.processes import ClusterProcesses
from kvtest.teams import shared_cluster
from kvtest.waiting import DEADLINE_S, until, wait_until

Start = Callable[..., tuple[subprocess.Popen[bytes], Callable[[], str]]]


@pytest.fixture(scope="module", params=["tenant", pytest.param("dev", marks=pytest.mark.costly)])
def variables(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, str]]:
    folder = tmp_path_factory.mktemp("cluster")
    if request.param == "tenant":
        with shared_cluster(folder) as team:
            yield team.variables
    else:
        with ClusterProcesses(folder) as cluster:
            yield {"KVCTL_ENDPOINTS": cluster.endpoints[0]}


@pytest.fixture(autouse=True)
def kv(variables: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with Client.from_env(prefix=True, timeout_s=DEADLINE_S) as client:
        client.delete_prefix("settings/")
        client.delete_prefix("jobs/")  # other tests leave one
        client.delete_prefix("locks/")
        yield client


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start an example. Returns its process and a function that reads its output so far."""
    running = []

    def start(name: str, *args: str) -> tuple[subprocess.Popen[bytes], Callable[[], str]]:
        output = tmp_path / str(len(running))
        command = [sys.executable, str(ROOT / "docs/examples" / name), *args]
        with output.open("wb") as file:
            running.append(subprocess.Popen(command, stdout=file, stderr=file))
        return running[-1], output.read_text

    yield start
    for process in running:
        process.kill()
        process.wait()


@pytest.mark.costly
def test_each_job_is_done_once(kv: Client, start: Start) -> None:
    kv.put("jobs/0", "job 0")
    outputs = [start("worker.py")[1] for _ in range(3)]
    for number in range(1, 10):
        kv.put(f"jobs/{number}", f"job {number}")
    wait_until(lambda: not kv.get_prefix("jobs/"), what="all jobs are done")
    done = sorted(line for output in outputs for line in output().splitlines())
    assert done == [f"doing job {number}" for number in range(10)]


def test_a_worker_passes_a_job_that_another_has_and_takes_it_over_later(kv: Client, start: Start) -> None:
    for name in "ab":
        kv.put(f"jobs/{name}", name)
    with kv.lock("locks/jobs/a"):
        _, output = start("worker.py")
        wait_until(lambda: kv.get("jobs/b") is None, what="the free job is done")
    wait_until(lambda: output() == "doing b\ndoing a\n", what="the abandoned job is done")


@pytest.mark.slow
def test_another_process_becomes_the_leader_when_the_leader_dies(start: Start) -> None:
    first, first_output = start("leader.py", "first")
    wait_until(lambda: first_output() == "first leads\n", what="the first process leads")
    _, second_output = start("leader.py", "second")
    first.kill()
    wait_until(lambda: second_output() == "second leads\n", what="the second process leads")


@pytest.mark.parametrize("name", ["worker.py", "leader.py", "settings.py"])
@pytest.mark.costly
def test_ctrl_c_ends_an_example_without_errors(kv: Client, start: Start, name: str) -> None:
    kv.put("jobs/last", "last job")
    process, output = start(name, *["me"][: name == "leader.py"])
    wait_until(lambda: output() != "", what="it works")
    process.send_signal(signal.SIGINT)
    assert process.wait(DEADLINE_S) == 0
    assert len(output().splitlines()) == 1


def test_a_program_receives_changed_settings(kv: Client, start: Start) -> None:
    kv.put("settings/colour", "red")
    _, output = start("settings.py")
    wait_until(lambda: output() == "{'settings/colour': 'red'}\n", what="it has the first settings")
    kv.put("settings/colour", "blue")
    wait_until(lambda: output().endswith("{'settings/colour': 'blue'}\n"), what="it has the new ones")
    kv.delete("settings/colour")
    wait_until(lambda: output().endswith("{}\n"), what="the setting is gone")


def test_the_queue_gives_the_oldest_item_first(kv: Client, start: Start) -> None:
    for name in "ba":
        kv.put(f"queue/{name}", name)
    _, output = start("fifo.py")
    wait_until(lambda: output() == "b\na\n")
    assert not kv.count_prefix("queue/")


def test_the_semaphore_admits_two(kv: Client, start: Start) -> None:
    with kv.registration("semaphore/a", "", ttl_s=600):
        with kv.registration("semaphore/b", "", ttl_s=600):
            process, output = start("semaphore.py")
            wait_until(lambda: kv.count_prefix("semaphore/") == 3)
            assert output() == ""
        assert (process.wait(DEADLINE_S), output().count("step")) == (0, 3)


async def test_the_service_counts_registers_reports_and_follows_its_settings(kv, caplog) -> None:
    async def get(path: str) -> Any:
        async with aiohttp.request("GET", f"http://127.0.0.1:{port}{path}") as response:
            return await response.json()

    path, (port,) = ROOT / "docs/examples/service.py", free_ports(1)
    assert len(path.read_text().splitlines()) < 80
    service = runpy.run_path(str(path))
    async with service["lifespan"](service["app"]):  # as an earlier test of the service would
        assert kv.count_prefix("web/") == 1
    kv.delete("report")
    server = uvicorn.Server(uvicorn.Config(service["app"], port=port, log_config=None, ws="none"))
    serving = asyncio.create_task(server.serve())
    await until(lambda: server.started)
    kv.put("settings/greeting", "Hi")
    await until(lambda: service["settings"].current.greeting == "Hi")
    kv.put("settings/report_every_s", "often")
    await until(lambda: "settings/report_every_s: Input should be a valid number" in caplog.text)
    for visits in 1, 2:
        page = await get("/")
        assert (page["greeting"], page["visits"], len(page["peers"])) == ("Hi", visits, 1)
    await until(lambda: kv.get("report"))
    assert await get("/report") == {"leader": service["my_name"](), "peers": page["peers"]}
    server.should_exit = True
    await serving
    assert kv.count_prefix("web/") + kv.count_prefix("reporter/") == 0
