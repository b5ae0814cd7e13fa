"""kvctl takes its standard input whole, or refuses it."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from kvtest.commands import Finished, call_kvctl
from kvtest.processes import ClusterProcesses

Kvctl = Callable[..., Finished]


def test_a_unicode_space_is_part_of_a_key(kvctl: Kvctl, space: str) -> None:
    key = f"{space}a\u3000{space}z\u00a0"
    kvctl("put", key, "1\u20032")
    kvctl("put", f"{space}m", "stays")
    text = f"value({key}) = 1\u20032\r\n\r\ndel {key}\r\n\r\n\r\n\r\n"
    assert kvctl("txn", stdin=text.encode("utf-8-sig")).text == "SUCCESS\n\n1\n"
    assert kvctl("get", space, "--prefix").text == f"{space}m\nstays\n"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b'mod("unclear") = "0"\n\n\ndel unclear\n\nget it\n\n', "'get it' comes after the end"),
        (b'\ndel "unclear"uncles\n\n\n', "a space must follow the closing quote"),
        ("\ndel unclear \u00a0\n\n\n".encode(), "looks like a space"),
        (b"\ndel unclear --help\n\n\n", "No such option"),
        (b'value("unclear")=="v"\n\n\ndel unclear\n\n', "malformed comparison"),
        ("\ndel unclear\n\n\n".encode("utf-16"), "UTF-16"),
    ],
)
def test_an_unclear_transaction_is_not_run(kvctl: Kvctl, text: bytes, reason: str) -> None:
    kvctl("put", "unclear", "v")
    done = kvctl("txn", stdin=text)
    assert (done.code, kvctl("del", "unclear").text) == (3, "1\n")
    assert reason in done.error_text


@pytest.mark.parametrize(("rest", "code"), [(b"", 0), (b"\nget b", 3)])
def test_a_transaction_ends_while_its_pipe_is_open(single: ClusterProcesses, rest: bytes, code: int) -> None:
    options = ["--endpoints", single.endpoints[0], "--dial-timeout=inf", "--command-timeout=inf"]
    command = [sys.executable, "-m", "kvclient", *options, "txn"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"\nget a\n\n\n" + rest)
        assert process.wait(120) == code


@pytest.mark.parametrize(
    ("name", "text", "reason"),
    [
        ("nobody", b"", "empty password"),
        ("nobody", b"\xef\xbb\xbf \r\nlate\n", "empty password"),
        ("nobody:", b"", "empty password"),
        ("nobody", b"one\ntwo\n", "several lines"),
        ("nobody", b"caf\xe9\n", "not UTF-8"),
    ],
)
def test_an_unclear_password_is_refused(kvctl: Kvctl, name: str, text: bytes, reason: str) -> None:
    assert reason in kvctl("user", "add", name, "--interactive=false", stdin=text).error_text
    assert "nobody" not in kvctl("user", "list").text


def test_a_password_is_its_whole_line(tmp_path: Path) -> None:
    password = "three long\u3000words"
    with ClusterProcesses(tmp_path) as cluster:
        twice = f"{password}\r\n{password}\r\n".encode("utf-8-sig")
        call_kvctl(cluster.endpoints, "user", "add", "root", "--interactive=false", stdin=twice)
        assert call_kvctl(cluster.endpoints, "auth", "enable").code == 0
        assert call_kvctl(cluster.endpoints, "put", "k", "v", f"--user=root:{password}").text == "OK\n"
