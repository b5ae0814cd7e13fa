"""Output, logs and exit status of the command kvnode."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import kvnode
import pytest
from kvnode.apply.membership import Membership
from kvnode.base.version import ETCD_VERSION
from kvnode.cli import terminal
from kvnode.cli.deadline import EXIT_WITHIN_S
from kvnode.server.errors import ExitCode
from kvnode.server.stats import MemberStats
from kvtest.ports import free_ports
from kvtest.terminal import in_terminal
from kvtest.waiting import DEADLINE_S, wait_until


def kvnode_command(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    own = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    path = str(Path(kvnode.__file__).parent.parent)
    return subprocess.run(
        [sys.executable, "-m", "kvnode", *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        env=own | {"PYTHONPATH": path} | environment,
    )


def test_the_version_is_printed_like_etcds() -> None:
    done = kvnode_command("--version")
    assert done.returncode == 0
    fields = dict(line.split(": ") for line in done.stdout.splitlines())
    assert list(fields) == ["etcd Version", "kvnode Version", "Python Version", "Python OS/Arch", "Compiled"]
    assert fields["etcd Version"] == ETCD_VERSION
    assert fields["Python OS/Arch"].startswith("linux/")
    assert done.stderr == ""


def test_an_unknown_flag_is_an_error_with_status_2(tmp_path: Path) -> None:
    log = tmp_path / "termination"
    done = kvnode_command("--nmae=x", KVNODE_TERMINATION_LOG=str(log))
    assert done.returncode == ExitCode.CONFIG
    assert done.stderr == "kvnode: unknown flag --nmae; did you mean --name?\n"
    assert log.read_text() == "unknown flag --nmae; did you mean --name?\n"


def test_connections_are_accepted_before_the_modules_are_loaded(tmp_path: Path) -> None:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    program = f"""
import os, socket, sys
from kvnode.cli import main

class Caller:
    def find_spec(self, name, path, target=None):
        if name == "kvnode.cli.node":
            socket.create_connection(("127.0.0.1", {port})).close()
            print("connected", file=sys.__stdout__, flush=True)
            os._exit(0)

sys.meta_path.insert(0, Caller())
sys.exit(main(["--data-dir={tmp_path}", "--listen-client-urls=http://127.0.0.1:{port}",
               "--advertise-client-urls=http://127.0.0.1:{port}"]))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.stdout == "connected\n", done.stderr


def test_on_a_terminal_a_member_prints_sentences_instead_of_log_lines(tmp_path: Path) -> None:
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    command = [
        *(sys.executable, "-m", "kvnode", "--data-dir", str(tmp_path / "data")),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        *("--initial-cluster", f"default={peer}"),
    ]
    with in_terminal(command) as running:
        wait_until(lambda: "Press Ctrl-C to stop" in running.text, what="the member is ready")
        running.process.send_signal(signal.SIGINT)
        assert running.wait() == 0
        assert running.text.startswith(f"kvnode is ready to serve client requests at {client}.")
        assert f"--endpoints {client} put hello world" in running.text
        assert len(running.text.splitlines()) == 4
    with in_terminal([*command, "--log-level=info"]) as logging:
        wait_until(lambda: '"msg":"starting kvnode"' in logging.text, what="the member logs")


def test_a_member_that_waits_for_others_names_them(tmp_path: Path) -> None:
    ports = free_ports(6)
    clients, peers = ([f"http://127.0.0.1:{port}" for port in some] for some in (ports[:3], ports[3:]))
    commands = [
        [
            *(sys.executable, "-m", "kvnode", "--name", name, "--data-dir", str(tmp_path / name)),
            *("--listen-client-urls", clients[position], "--advertise-client-urls", clients[position]),
            *("--listen-peer-urls", peers[position], "--initial-advertise-peer-urls", peers[position]),
            *("--initial-cluster", f"a={peers[0]},b={peers[1]},c={peers[2]}"),
        ]
        for position, name in enumerate("ab")
    ]
    with in_terminal(commands[0]) as first:
        missing = f"It can't reach b at {peers[1]} and c at {peers[2]}."
        wait_until(lambda: missing in first.text, what="the member names the others")
        assert "It is ready once 2 of the 3 members run" in first.text
        with in_terminal(commands[1]):
            wait_until(lambda: f"client requests at {clients[0]}" in first.text, what="it is ready")


async def test_a_member_that_joins_waits_for_the_state(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until it has the state, it knows no members."""
    monkeypatch.setattr(terminal, "REPORT_AFTER_S", 0.001)
    member = SimpleNamespace(
        applier=SimpleNamespace(membership=Membership(1, [], [])), stats=MemberStats(), member_id=1
    )
    serving: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    reporting = asyncio.create_task(terminal.report_start(cast(Any, member), serving))
    said = ""
    while not said:
        await asyncio.sleep(0.001)
        said = capsys.readouterr().err
    serving.cancel()
    await reporting
    assert said.startswith(
        "kvnode is waiting for the other members to elect a leader and to send what it lacks."
    )


def test_ctrl_c_during_the_start_prints_nothing() -> None:
    program = """
import os, signal, sys
from kvnode.cli import main

class Interrupter:
    def find_spec(self, name, path, target=None):
        if name == "kvnode.cli.command":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupter())
main([])
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=DEADLINE_S, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


def test_a_port_in_use_is_an_error_with_status_14(tmp_path: Path) -> None:
    log = tmp_path / "termination"
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen(1)
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        done = kvnode_command(
            f"--data-dir={tmp_path / 'data'}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            "--max-wals=1",
            "--feature-gates=PriorityRequest=true",
            KVNODE_TERMINATION_LOG=str(log),
            ETCD_UNKNOWN="x",
        )
    sentence = f"cannot listen on {url}: address already in use (--listen-client-urls)"
    assert done.returncode == ExitCode.ADDRESS_IN_USE
    lines = done.stderr.splitlines()
    assert lines[-1] == f"kvnode: {sentence}"
    assert log.read_text() == sentence + "\n"
    records = [json.loads(line) for line in lines[:-1]]
    assert [(each["level"], each["msg"]) for each in records] == [
        ("info", "starting kvnode"),
        ("warn", "ignored flags of etcd that have no effect in kvnode"),
        ("warn", "ignored feature gates that have no effect in kvnode"),
        ("warn", "ignored environment variables that match no flag"),
        ("fatal", sentence),
    ]
    assert records[1]["flags"] == ["--max-wals"]
    assert records[2]["gates"] == ["PriorityRequest=true"]
    assert records[3]["variables"] == ["ETCD_UNKNOWN"]
    assert records[4]["exit_code"] == 14
    assert not (tmp_path / "data").exists()


def test_a_shutdown_that_hangs_is_terminated() -> None:
    """This works even if the main thread is busy."""
    code = (
        "from kvnode.cli.deadline import ExitDeadline\n"
        "deadline = ExitDeadline()\n"
        "deadline.begin()\n"
        "deadline.begin()\n"
        "while True: pass\n"
    )
    begun_s = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-c", code],
        timeout=DEADLINE_S,
        check=False,
        env=os.environ | {"PYTHONPATH": str(Path(kvnode.__file__).parent.parent)},
    )
    assert done.returncode == ExitCode.OK
    assert time.monotonic() - begun_s >= EXIT_WITHIN_S


def test_the_error_names_a_log_file_that_can_not_be_written(tmp_path: Path) -> None:
    path = tmp_path / "missing" / "kvnode.log"
    done = kvnode_command(f"--data-dir={tmp_path / 'data'}", f"--log-outputs=stderr,{path}")
    assert done.returncode == ExitCode.CONFIG
    assert done.stderr == (
        f"kvnode: cannot write the log file {path}: No such file or directory (--log-outputs)\n"
    )


def test_the_error_names_a_configuration_file_that_can_not_be_read() -> None:
    done = kvnode_command(ETCD_CONFIG_FILE="/nowhere")
    assert done.returncode == ExitCode.CONFIG
    assert done.stderr == "kvnode: cannot read the configuration file /nowhere: No such file or directory\n"
