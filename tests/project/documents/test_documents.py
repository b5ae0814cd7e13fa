"""The tests run the commands of the documentation exactly as they are written."""

import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

import pytest
from kvnode import __version__
from kvtest.documents import ROOT, Block, blocks, called_targets, documents, make_targets
from kvtest.ports import free_port
from kvtest.waiting import wait_until
from kvtools.local.ports import release_port

#: The first lines of the blocks in docs/guides that need Kubernetes.
ON_KUBERNETES = (
    # README.md, which tests/system/e2e/test_tutorial.py runs
    (
        "helm install kvcluster charts/kvcluster -n kvcluster-system --create-namespace"
        " -f kvcluster-values.yaml --wait"
    ),  # as in the tutorial
    "kubectl apply -f - <<END",
    # backup.md and restore.md
    "kubectl create secret generic backup --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...",  # noqa: E501
    "kubectl kv status demo",
    "kubectl kv detach demo-0 -n staging",
    # install.md and upgrade.md
    "helm install kvcluster charts/kvcluster -n kvcluster-system --create-namespace -f kvcluster-values.yaml",
    "helm upgrade kvcluster charts/kvcluster -n kvcluster-system -f kvcluster-values.yaml",
    'kubectl patch kvcluster demo --type=merge -p \'{"spec": {"version": "0.12.0"}}\'',
    "helm rollback kvcluster -n kvcluster-system",
    "kubectl delete kvcluster demo",
    "helm uninstall kvcluster -n kvcluster-system",
    # CHANGELOG.md, which tests/kvoperator/test_on_api_server.py runs
    "kubectl get kvclusters,kvusers,kvsnapshots,statefulsets,pods -A \\",
    # older-releases.md, which tests/kvoperator/test_migration_on_api_server.py runs
    "kubectl get secret sh.helm.release.v1.RELEASE.v3 -o jsonpath='{.data.release}' | base64 -d | base64 -d | gunzip |",  # noqa: E501
    # chart-for-a-cluster.md, which tests/system/e2e/test_chart.py runs
    "helm install demo charts/kvstore -f store-values.yaml",
    # production.md, which tests/system/e2e/test_production.py runs
    "age-keygen -o backup.key",
    "kubectl apply -f production.yaml",
    "kubectl kv restore drill -c prod",  # in tests/system/e2e/test_year.py
    # network.md; tests/system/e2e/test_firewall.py makes this check
    "kubectl run outsider --rm -i --restart=Never --image=busybox -- \\",
    # the blocks of backup.md and restore.md that tests/system/e2e/test_backups.py runs
    "kubectl patch kvcluster demo --type=merge --patch-file backup.yaml",
    "kubectl annotate kvcluster demo --overwrite kvcluster.dev/backup-now=before-upgrade",
    "kubectl wait kvcluster/demo --for=condition=Ready --timeout=10m",
    # tls.md, which tests/system/e2e/test_tls_guide.py runs
    "kubectl get secret demo-server-tls -o jsonpath='{.data.ca\\.crt}' | base64 -d > ca.crt",
    'kubectl patch kvcluster demo --type=merge -p \'{"spec": {"tls": {"authorityGeneration": 1}}}\'',
    "kubectl create secret generic demo-client \\",
    'kubectl patch kvcluster demo --type=merge -p \'{"spec": {"tls": {"allowPlaintext": true}}}\'',
)

INSTALL_THE_CLIENT = "pip install ./node   # only kvclient, with grpcio and protobuf"

#: Blocks that are not run here, by their first line, and why. tests/kvoperator/test_crds.py checks their
#: manifests with a real API server.
NOT_RUN = {
    "make demo   # start three members, write, watch, kill the leader, back up and restore": (
        "it would run this test; .ci/run runs it"
    ),
    "CC=none pip install .   # without CC=none, this compiles the member for speed, which takes minutes": (
        "it would install another environment; the step `packaging/release` does that"
    ),
    INSTALL_THE_CLIENT: "it would change this environment; a test below runs it",
    "make check     # lint, types and the fast tests": "it would run this test; .ci/run runs it",
    "docker build --target node -t registry.example.com/kvcluster-node:0.12.0 .": (
        "it needs Docker; `make e2e` builds both images"
    ),
    **dict.fromkeys(ON_KUBERNETES, "it needs Kubernetes with the operator"),
}
#: Documents whose commands need other servers, and the tests that run them.
RUN_ELSEWHERE = {
    "docs/tutorial-kubernetes.md": "tests/system/e2e/test_tutorial.py",
    "docs/guides/readers.md": "tests/project/documents/test_readers_guide.py",
    "docs/guides/routine.md": "tests/system/e2e/test_routine.py",
    "docs/guides/users.md": "tests/system/e2e/test_users.py",
    "docs/guides/kubectl-kv.md": "tests/system/e2e/test_plugin.py",
    # tests/kvnode/etcd_files/test_instructions.py and tests/system/e2e/test_follow.py run their other
    # sections.
    "docs/guides/migrate.md": "tests/kvtools/follow/test_guide.py",
    "docs/guides/standby.md": "tests/kvtools/follow/test_guide.py",
}
COMMANDS = blocks("sh", "python")
OUTPUTS = {(block.document, block.line): block.text for block in blocks("text")}


def first_line(block: Block) -> str:
    return block.text.splitlines()[0]


def is_run(block: Block) -> bool:
    return first_line(block) not in NOT_RUN and block.document not in RUN_ELSEWHERE


@contextlib.contextmanager
def terminal(directory: Path, output: Path, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command. At the end, kill it and all processes that it has started."""
    with output.open("ab") as opened:
        process = subprocess.Popen(
            command,
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=opened,
            stderr=opened,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


@pytest.mark.parametrize(
    "commands",
    [
        pytest.param(list(found), id=document)
        for document, found in groupby(filter(is_run, COMMANDS), lambda block: block.document)
    ],
)
@pytest.mark.slow
@pytest.mark.costly
def test_the_commands_of_a_document_work(
    commands: list[Block], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # These would act on whatever Kubernetes the developer uses.
    unlisted = [str(block) for block in commands if re.search(r"\b(kubectl|helm) ", block.text)]
    assert not unlisted, "add their first lines to ON_KUBERNETES"

    checkout = tmp_path / "checkout"  # the commands must not write to the real checkout
    checkout.mkdir()
    for path in ROOT.iterdir():
        if path.name != ".venv":
            (checkout / path.name).symlink_to(path)
    (checkout / ".venv").symlink_to(sys.prefix)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    # The documentation uses fixed ports and /tmp, which other programs may use, too.
    ports = defaultdict[str, int](free_port)
    client, peer = (f"http://127.0.0.1:{ports[default]}" for default in ("2379", "2380"))
    for name in ("ETCD_LISTEN_CLIENT_URLS", "ETCD_ADVERTISE_CLIENT_URLS", "ETCDCTL_ENDPOINTS"):
        monkeypatch.setenv(name, client)
    for name in ("ETCD_LISTEN_PEER_URLS", "ETCD_INITIAL_ADVERTISE_PEER_URLS"):
        monkeypatch.setenv(name, peer)
    monkeypatch.setenv("ETCD_INITIAL_CLUSTER", f"default={peer}")
    for name in ("ETCDCTL_DIAL_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT"):
        monkeypatch.setenv(name, "60s")

    output = tmp_path / "output"
    bash = ("bash", "-euo", "pipefail")
    with contextlib.ExitStack() as terminals:
        reader = terminals.enter_context(terminal(checkout, output, *bash))
        assert reader.stdin is not None
        for number, block in enumerate(commands):
            text = re.sub(r"127\.0\.0\.1:(\d+)", lambda found: f"127.0.0.1:{ports[found[1]]}", block.text)
            text = text.replace("Client()", f"Client({client!r})")
            text = text.replace("/tmp/", f"{tmp_path}/")
            if "LEADER_PID" in text:
                leader = re.findall(r"^(\w+), leader, ", output.read_text(), re.M)[-1]
                text = text.replace(
                    "LEADER_PID", re.findall(rf"{leader} is process (\d+)", output.read_text())[0]
                )
            if re.match(r"(\.venv/bin/)?kvctl dev", text):
                line = start_dev(terminals, checkout, output, text, ports["2379"])
                monkeypatch.setenv("ETCDCTL_ENDPOINTS", line.partition("=")[2])
                reader.stdin.write(f"{line}\n".encode())
            elif re.match(r"(\.venv/bin/)?(kvnode|kvctl .*watch)", text):
                # This command keeps running, so the next ones run in another terminal.
                terminals.enter_context(terminal(checkout, output, *bash, "-c", text))
            else:
                if block.language == "python":
                    (tmp_path / "example.py").write_text(text)
                    text = f"{sys.executable} {tmp_path}/example.py"
                done = tmp_path / f"done-{number}"
                reader.stdin.write(f"{{\n{text}\n}} </dev/null\ntouch {done}\n".encode())
                reader.stdin.flush()
                wait_until(
                    lambda done=done: done.exists() or reader.poll() is not None,
                    what=f"{block} ends",
                    timeout_s=240,  # a block may start a dozen programs
                )
                assert done.exists(), f"{block}: {output.read_text()}"
                # A text block right after a program shows what that prints.
                shown = OUTPUTS.get((block.document, block.line + block.text.count("\n") + 3))
                if shown and block.language == "python":
                    assert shown in output.read_text(), str(block)
            if re.match(r"(\.venv/bin/)?kvnode", text):
                # A reader would take longer to type the next command.
                listening = re.findall(r"--listen-client-urls http://(\S+)", text) or [client[7:]]
                wait_until(lambda listening=listening: all(map(answers, listening)), what=f"{block} listens")


def start_dev(terminals: contextlib.ExitStack, checkout: Path, output: Path, text: str, port: int) -> str:
    """Run `kvctl dev` with ``port`` in place of 2379. Return the line that a reader pastes."""
    program = f"from kvtools.ctl import app, dev; dev._USUAL_PORT = {port}; app.main()"
    release_port(port)
    arguments = shlex.split(text, comments=True)[1:]
    terminals.enter_context(terminal(checkout, output, sys.executable, "-P", "-c", program, *arguments))
    wait_until(lambda: "token=" in output.read_text(), what="kvctl dev serves", timeout_s=240)
    return re.findall(r"export KVCTL_ENDPOINTS=\S+", output.read_text())[-1]


def answers(address: str) -> bool:
    """An open port is not enough: a member opens it long before it serves."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        try:
            connection.request("GET", "/version")
            connection.getresponse()
        except (OSError, http.client.HTTPException):
            return False
    return True


@pytest.mark.slow
@pytest.mark.costly
def test_the_readme_installs_the_client_alone(tmp_path: Path) -> None:
    leftovers = shutil.ignore_patterns("__pycache__", "*.so", "*.egg-info", "build")
    shutil.copytree(ROOT / "node", tmp_path / "node", ignore=leftovers)
    target = tmp_path / "installed"
    # To need no index, this borrows our setuptools, grpcio and protobuf.
    pip = f"{sys.executable} -m {INSTALL_THE_CLIENT}"
    offline = ("--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir", f"--target={target}")
    subprocess.run([*shlex.split(pip, comments=True), *offline], cwd=tmp_path, check=True)

    # With -S, Python ignores the editable install of this checkout.
    program = "import kvclient.aio, kvclient.sync; print(kvclient.sync.__file__)"
    paths = {"PYTHONPATH": os.pathsep.join((str(target), sysconfig.get_path("platlib")))}
    imported = subprocess.check_output(
        [sys.executable, "-S", "-c", program], cwd=tmp_path, env=paths, text=True
    )
    assert Path(imported.strip()).is_relative_to(target)
    assert not list(target.rglob("kvtools"))


def test_every_exception_matches_a_block_and_ci_runs_the_make_targets() -> None:
    assert set(NOT_RUN) <= {first_line(block) for block in COMMANDS}
    commands = (ROOT / ".ci/run").read_text().splitlines()
    assert {"make demo", "make test", "make e2e"} <= set(map(str.strip, commands))


@pytest.mark.parametrize("path", documents(), ids=lambda path: str(path.relative_to(ROOT)))
def test_every_make_target_of_a_document_exists(path: Path) -> None:
    code = re.findall(r"`(make\s[^`]*)`", path.read_text())
    assert called_targets("\n".join(code)) <= make_targets()


def test_the_page_about_maturity_names_the_current_version() -> None:
    named = re.findall(r"kvcluster is at version (\d+(?:\.\d+)*)", (ROOT / "docs/why.md").read_text())
    assert named == [__version__], "correct the version in docs/why.md"


def test_the_handwritten_manual_stays_short() -> None:
    """Words are counted as by ``wc -w``, with tables and examples."""
    pages = (path.read_text() for path in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")))
    words = sum(len(page.split()) for page in pages if not page.startswith("<!-- Written by"))
    assert words < 50_000, "cut what the manual repeats, or what no user needs"


@pytest.mark.parametrize("block", blocks("json"), ids=str)
def test_every_json_block_is_valid(block: Block) -> None:
    for text in re.split(r"\n(?=\{)", block.text.strip()):
        json.loads(text)
