"""The examples under real servers, 50 requests at a time, while the leader is killed."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from importlib.util import find_spec
from pathlib import Path

import pytest
from kvclient.sync import Client
from kvtest.documents import ROOT
from kvtest.ports import free_ports
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.outside, pytest.mark.costly, pytest.mark.impatient]

REQUESTS = 1000
GUNICORN = "gunicorn --preload --bind 127.0.0.1:{port} --workers 4"
UWSGI = "pyuwsgi --master --die-on-term --disable-logging --http-socket 127.0.0.1:{port} --processes 4"
SERVERS = {
    "gunicorn-threads": f"{GUNICORN} --threads 13 flask_service:app",
    "gunicorn-processes": f"{GUNICORN} flask_service:app",
    "gunicorn-django": f"{GUNICORN} --threads 13 django_service:app",
    "uvicorn": "uvicorn --port {port} --workers 4 --timeout-worker-healthcheck 60 service:app",
    "uwsgi-django": f"{UWSGI} --threads 13 --module django_service:app",
    "uwsgi-lazy": f"{UWSGI} --lazy-apps --module flask_service:app",
}


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The leader, which the examples ask first, and a client."""
    with ClusterProcesses(tmp_path, 3) as cluster, Client(cluster.endpoints, timeout_s=DEADLINE_S) as kv:
        kv.put("/shop/settings/greeting", "Hi")
        leader = cluster.leader()
        monkeypatch.setenv("KVCTL_ENDPOINTS", ",".join([leader.client_url, *cluster.endpoints]))
        monkeypatch.setenv("PYTHONPATH", f"{ROOT}/docs/examples:{Path(__file__).parent}/programs")
        monkeypatch.setenv("KVCLUSTER_PREFIX", "/shop/")
        monkeypatch.setenv("HOME", str(tmp_path))  # for gunicorn's control socket
        yield leader, kv


@contextmanager
def running(command, folder):
    name, *arguments = command.split()
    if not find_spec(name):
        pytest.skip(f"no {name}: make .venv/.tools")
    with subprocess.Popen(
        [Path(sys.executable).with_name(name), *arguments], cwd=folder, start_new_session=True
    ) as server:
        try:
            yield
            server.terminate()
            server.wait(DEADLINE_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def get(port, path="/"):
    with suppress(ConnectionRefusedError), closing(HTTPConnection("127.0.0.1", port, DEADLINE_S)) as server:
        server.request("GET", path)
        return server.getresponse().read()


def check(pages, kv):
    assert sorted(page["visits"] for page in pages) == list(range(1, len(pages) + 1))
    assert {page["greeting"] for page in pages} == {"Hi"}
    assert (kv.get("/shop/visits").text, kv.count_prefix("/shop/web/")) == (str(len(pages)), 0)


@pytest.mark.parametrize(
    ("command", "requests"),
    [
        pytest.param(SERVERS["gunicorn-threads"], 300, id="short"),
        *(pytest.param(line, REQUESTS, id=name, marks=pytest.mark.nightly) for name, line in SERVERS.items()),
    ],
)
def test_no_request_fails_and_the_count_is_exact(site, tmp_path, command, requests):
    def visit(number):
        if number == requests // 3:
            leader.kill()
        return json.loads(get(port))

    (leader, kv), (port,) = site, free_ports(1)
    with running(command.format(port=port), tmp_path), ThreadPoolExecutor(50) as threads:
        wait_until(lambda: get(port, "/missing"))
        pages = list(threads.map(visit, range(requests)))
    check(pages, kv)


@pytest.mark.nightly
def test_uwsgi_names_its_flag_if_the_application_connects_at_import(site, tmp_path, capfd):
    (port,) = free_ports(1)
    with running(f"{UWSGI} --module flask_service:app".format(port=port), tmp_path):
        for _ in range(20):
            assert b"500" in wait_until(lambda: get(port))
    assert capfd.readouterr().err.count("Start uWSGI with --lazy-apps") == 20


@pytest.mark.nightly
def test_no_celery_task_fails_and_the_count_is_exact(site, tmp_path):
    leader, kv = site
    pytest.importorskip("celery")
    for name in "queue", "results":
        (tmp_path / name).mkdir()
    send = f"from celery_tasks import task; [task.delay() for _ in range({REQUESTS})]"
    subprocess.run([sys.executable, "-c", send], cwd=tmp_path, check=True)
    results = (tmp_path / "results").iterdir
    with running("celery --app celery_tasks worker --concurrency 50", tmp_path):
        wait_until(lambda: len(list(results())) > REQUESTS // 3)
        leader.kill()
        wait_until(lambda: len(list(results())) == REQUESTS)
    check([json.loads(path.read_text())["result"] for path in results()], kv)


@pytest.mark.nightly
def test_workers_of_celery_take_their_registrations_along(site, tmp_path, monkeypatch):
    _, kv = site
    monkeypatch.setenv("REGISTERS", "1")
    for name in "queue", "results":
        (tmp_path / name).mkdir()
    with running("celery --app celery_tasks worker --concurrency 2", tmp_path):
        wait_until(lambda: kv.count_prefix("/shop/workers/") == 2)
        # Wait until Celery has started completely, so that it stops in the normal way.
        subprocess.run(
            [sys.executable, "-c", "from celery_tasks import task; task.delay()"], cwd=tmp_path, check=True
        )
        wait_until(lambda: list((tmp_path / "results").iterdir()))
    assert kv.count_prefix("/shop/workers/") == 0


@pytest.mark.parametrize("preload", ["--preload", ""], ids=["preload", "no-preload"])
@pytest.mark.parametrize(
    "service",
    [
        "preloaded",
        *(pytest.param(f"{name}_service", marks=pytest.mark.nightly) for name in ("flask", "django")),
    ],
)
def test_each_worker_of_gunicorn_sees_an_edit(site, tmp_path, capfd, service, preload):
    def greetings():
        page = json.loads(get(port))
        return {page[name] for name in ("greeting", "function", "callback") if name in page}

    (_, kv), (port,) = site, free_ports(1)
    (tmp_path / "gunicorn.conf.py").write_text("def post_worker_init(worker): open(f'{worker.pid}.pid', 'w')")
    with running(f"gunicorn {preload} --bind 127.0.0.1:{port} --workers 2 {service}:app", tmp_path):
        wait_until(lambda: len(list(tmp_path.glob("*.pid"))) == 2, what="both workers run")
        for greeting, other in zip(("one", "two"), tmp_path.glob("*.pid"), strict=True):
            # With one worker stopped, each answer comes from the other.
            os.kill(int(other.stem), signal.SIGSTOP)
            try:
                wait_until(greetings)
                kv.put("/shop/settings/greeting", greeting)
                wait_until(lambda greeting=greeting: greetings() == {greeting})
            finally:
                os.kill(int(other.stem), signal.SIGCONT)
    assert capfd.readouterr().err.count("the process has forked") == 2 * (
        service == "preloaded" and bool(preload)
    )
