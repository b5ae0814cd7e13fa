"""kvctl takes its input whole, or refuses it."""

import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from kvtest.commands import Finished, call_kvctl, run_kvctl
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
        (b"\ndel unclear --user=other\n\n\n", "--user belongs on kvctl's own command line"),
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


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("get k --endpoints ''", "--endpoints is empty"),
        ("member update 1 --peer-urls http://a:1 --peer-urls http://b:1", "give --peer-urls once"),
        ("import - -y --prefix a --prefix b", "only one --prefix"),
        ("user add nobody --no-password --new-user-password=x", "can't be used together"),
        ("role grant-permission nobody read '' m --prefix", "unexpected endkey"),
        ("role grant-permission nobody read '' m", "RANGE_END needs a KEY"),
        ("watch -i --prefix", "--prefix belongs on the line"),
        ("watch -i -- true", "the command belongs on the line"),
        ("migrate --max-pause 1s switch", "--max-pause is for the kvctl that follows"),
        ("defrag --wal-dir .", "--wal-dir needs --data-dir"),
        ("defrag --data-dir . --cluster", "--cluster can't be used"),
        ("make-mirror unix:none --dest-password x", "needs --dest-user"),
        ("backup restore . --snapshot-file s --name m1", "--name needs --data-dir"),
    ],
)
def test_an_argument_that_would_have_no_effect_is_refused(
    kvctl: Kvctl, command: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = kvctl(*shlex.split(command))
    assert reason in done.error_text
    assert done.code == 128


def test_false_turns_a_flag_off(kvctl: Kvctl, space: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kvctl("put", space + "k", "v")
    assert kvctl("del", space, "--prefix", "--prefix=false").text == "0\n"
    monkeypatch.setenv("ETCDCTL_HEX", "true")
    assert kvctl("get", space + "k", "--print-value-only").text == "\\x76\n"
    assert kvctl("get", space + "k", "--print-value-only", "--hex=false").text == "v\n"


def test_the_lines_of_an_interactive_watch_are_taken_whole(single: ClusterProcesses) -> None:
    done = run_kvctl(single.endpoints, "watch", "-i", stdin="progress k\nwatch k --hex\n".encode("utf-8-sig"))
    assert "progress takes no arguments" in done.error_text
    assert "--hex belongs on kvctl's own command line" in done.error_text


def test_a_password_is_its_whole_line(tmp_path: Path) -> None:
    password = "three long\u3000words"
    with ClusterProcesses(tmp_path) as cluster:
        twice = f"{password}\r\n{password}\r\n".encode("utf-8-sig")
        call_kvctl(cluster.endpoints, "user", "add", "root", "--interactive=false", stdin=twice)
        assert call_kvctl(cluster.endpoints, "auth", "enable").code == 0
        assert call_kvctl(cluster.endpoints, "put", "k", "v", f"--user=root:{password}").text == "OK\n"
