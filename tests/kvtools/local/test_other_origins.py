"""In Chromium, a page of another origin reads and changes nothing on `kvctl dev`."""

import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from kvclient.sync import Client
from kvtest.console import CHROMIUM, NO_CHROMIUM, chromium
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.local.ports import free_port, release_port

pytestmark = [pytest.mark.skipif(not CHROMIUM, reason=NO_CHROMIUM), pytest.mark.slow]

#: Reads the key "k" by a POST and by a WebSocket, and then deletes it.
SCRIPT = """async (url) => {
  const body = JSON.stringify({key: btoa("k")});
  const read = await fetch(url + "/v3/kv/range", {method: "POST", body}).then((a) => a.text(), () => "");
  const opened = await new Promise((done) => {
    const socket = new WebSocket(url.replace("http", "ws") + "/v3/watch");
    socket.onopen = () => done(true);
    socket.onerror = () => done(false);
  });
  await fetch(url + "/v3/kv/deleterange", {method: "POST", mode: "no-cors", body}).catch(() => {});
  return [read.includes(btoa("secret")), opened];
}"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


@pytest.fixture(scope="module")
def page():
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server, chromium() as browser:
        Thread(target=server.serve_forever, daemon=True).start()
        opened = browser.new_page()
        opened.goto(f"http://127.0.0.1:{server.server_port}")
        yield opened
        server.shutdown()


def what_the_page_can_do(page, url):
    with Client(url, timeout_s=DEADLINE_S) as client:
        client.put("k", "secret")
        return [*page.evaluate(SCRIPT, url), client.get("k") is None]


def test_a_page_gets_nothing_from_kvctl_dev(page):
    release_port(port := free_port())
    dev = [sys.executable, "-m", "kvtools", "dev", "--no-open", f"--port={port}"]
    with subprocess.Popen(dev, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip().removeprefix("export KVCTL_ENDPOINTS=")
            assert what_the_page_can_do(page, url) == [False] * 3
        finally:
            process.terminate()


def test_a_listed_origin_can_do_everything(page, tmp_path):
    with ClusterProcesses(tmp_path, flags={"cors": page.url.rstrip("/")}) as cluster:
        assert what_the_page_can_do(page, cluster[0].client_url) == [True] * 3
