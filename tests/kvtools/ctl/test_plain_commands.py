"""The quick way of get, put and del does what the full commands do, and never sends a write twice."""

import os
import random
import re
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import hpack
import pytest
from kvclient import TlsConfig
from kvclient._base import secret
from kvclient.sync import Client
from kvclient.txn import op_put
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.effort import effort
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.ctl import plain, plain_options
from kvtools.ctl.plain_grpc import _frame
from kvtools.ctl.session import Session

PATIENT = f"--dial-timeout={DEADLINE_S:g}s", f"--command-timeout={DEADLINE_S:g}s"
UNKNOWN = b"; the request may still have been applied\n"


@pytest.fixture
def quick(single, capsysbinary, monkeypatch):
    """Returns the exit status and both outputs."""
    monkeypatch.setattr(plain, "_QUICK_S", DEADLINE_S)
    monkeypatch.setattr(plain, "_SLOWER_S", DEADLINE_S)
    monkeypatch.setattr(plain, "_UNCHECKED_S", DEADLINE_S)

    def run(*arguments, endpoint=single.endpoints[0], timeouts=PATIENT):
        status = plain.on_keys(["--endpoints", endpoint, *timeouts, *arguments])
        return status, *capsysbinary.readouterr()

    return run


@pytest.fixture
def kv(single):
    with Client(single.endpoints, timeout_s=DEADLINE_S) as client:
        yield client


def test_get(quick, kv, kvctl, space):
    for name, value in {"a/empty": "", "a/ü": b"\xff\n", "large": bytes(20_000)}.items():
        kv.put(space + name, value, ttl_s=600)
    for name in "missing", "a/empty", "a/ü", "a/":
        for flags in [], ["--print-value-only"], ["--prefix"], ["--prefix=false"]:
            assert quick("get", space + name, *flags) == (0, kvctl("get", space + name, *flags).stdout, b"")
    for number in range(101):
        kv.put(f"{space}many/{number}", "")
    others = [space + "large"], [space + "many", "--prefix"], [""], [], ["a", "b"], ["a", "-w", "json"]
    for arguments in others:
        assert quick("get", *arguments) == (None, b"", b"")


def test_put_and_del(quick, kv, space):
    for name, value in {"a/1": "", "a/\udcff": "get", "a0": "ü\udcfe"}.items():
        assert quick("put", space + name, value) == (0, b"OK\n", b"")
        assert kv.get(space + name).value == value.encode("utf-8", "surrogateescape")
    assert quick("del", space + "a/") == (0, b"0\n", b"")
    assert quick("del", space + "a/", "--prefix") == (0, b"2\n", b"")
    assert kv.get_keys(space) == [space + "a0"]


def test_other_forms_change_nothing(quick, kv, space, monkeypatch):
    revision = kv.put(key := space + "key", "value")
    for arguments in (
        ["put", key],
        ["put", key, "-5"],
        ["put", key, "x" * 20_000],
        ["put", key, "x", "--prefix"],
        ["put", "", "refused"],
        ["del", space, key + "z"],
        ["--prefix", "del", space],
        ["del", key, "--user=root"],
        ["lease", "del", key],
    ):
        assert quick(*arguments) == (None, b"", b"")
    monkeypatch.setenv("KVCTL_PREFIX", "true")  # The full command has no such variable.
    assert quick("del", space) == (None, b"", b"")
    assert kv.get(key).mod_revision == revision


@pytest.mark.parametrize("timeout", ["1e1s", "1_000ms", " 5s", "5000 ms"])
def test_a_timeout_that_the_full_command_refuses_is_left_to_it(quick, space, timeout, monkeypatch):
    assert quick("put", space, "x", timeouts=[PATIENT[0], f"--command-timeout={timeout}"]) == (None, b"", b"")
    monkeypatch.setenv("KVCTL_COMMAND_TIMEOUT", timeout)
    assert quick("put", space, "x") == (None, b"", b"")


def test_a_write_that_may_wait_for_long_is_left_to_the_client_with_pings(quick, space):
    timeouts = [PATIENT[0], f"--command-timeout={DEADLINE_S + 1:g}s"]
    assert quick("put", space, "x", timeouts=timeouts) == (None, b"", b"")
    assert quick("get", space, timeouts=timeouts) == (0, b"", b"")


def test_the_quick_way_gives_up_before_the_first_ping_of_the_full_command():
    assert plain._COMMAND_TIMEOUT_S <= plain._UNCHECKED_S <= Session().keepalive_s


def test_a_refused_write_gets_the_full_commands_advice(quick, tmp_path):
    with ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as cluster:
        for line in "user add root:x", "user grant-role root root", "auth enable":
            assert call_kvctl(cluster.endpoints, *PATIENT, *line.split()).code == 0
        assert quick("put", "a", "b", endpoint=cluster.endpoints[0]) == (None, b"", b"")


def test_a_frozen_member_gets_no_write(quick):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        assert quick("put", "a", "b", endpoint=endpoint, timeouts=["--dial-timeout=50ms"])[0] is None
        with silent.accept()[0] as connection:
            assert b"KV/Put" not in connection.makefile("rb").read()


def status(code, text):
    return _frame(
        1, 5, 1, hpack.Encoder().encode({":status": "200", "grpc-status": code, "grpc-message": text})
    )


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (status("14", "etcdserver: request timed%20out"), "etcdserver: request timed out"),
        (status("14", "etcdserver: no leader"), None),
        (_frame(7, 0, 0, bytes(8)), None),  # GOAWAY: no stream was begun
        (_frame(3, 0, 1, (7).to_bytes(4)), None),  # REFUSED_STREAM
        (_frame(7, 0, 0, (2**31 - 1).to_bytes(4) + bytes(4)), "Socket closed"),
        (b"", "Socket closed"),
        (None, "no answer within the timeout"),
    ],
)
def test_a_write_is_repeated_only_if_it_was_refused(quick, answer, error):
    def serve():
        with server.accept()[0] as connection:
            connection.sendall(_frame(4, 0, 0))
            received = b""
            while b"value" not in received:
                received += connection.recv(1000)
            if answer is not None:
                connection.sendall(answer)
                connection.shutdown(socket.SHUT_WR)
            connection.makefile("rb").read()

    with socket.create_server(("127.0.0.1", 0)) as server:
        (thread := threading.Thread(target=serve)).start()
        endpoint = f"127.0.0.1:{server.getsockname()[1]}"
        timeouts = PATIENT if answer is not None else [PATIENT[0], "--command-timeout=50ms"]
        result = quick("put", "key", "value", endpoint=endpoint, timeouts=timeouts)
        thread.join()
    assert result == (
        (1, b"", f"Error: {error} (endpoint {endpoint})".encode() + UNKNOWN) if error else (None, b"", b"")
    )


@pytest.mark.parametrize(
    ("modules", "avoided"),
    [
        ("kvtools.ctl.plain", {"asyncio", "click", "dataclasses", "grpc", "kvnode"}),
        (
            "kvtools.ctl.app, kvtools.ctl.snapshot, kvtools.offline, kvtools.output.simple",
            {"asyncio", "grpc"},
        ),
    ],
)
def test_short_commands_import_no_large_library(modules, avoided):
    code = f"import sys, {modules}; print(*sys.modules)"
    assert not avoided & set(subprocess.check_output([sys.executable, "-c", code], text=True).split())


def test_the_quick_way_avoids_the_slow_parts_of_the_standard_library():
    code = "import sys, kvtools.ctl.plain, kvtools.ctl.plain_tls; print(*sys.modules)"
    node = Path(plain.__file__).parents[2]
    imported = subprocess.check_output([sys.executable, "-S", "-c", code], text=True, cwd=node).split()
    assert not {"collections", "enum", "importlib", "re", "socket", "ssl", "typing"} & set(imported)


@pytest.mark.parametrize("closed", [">&-", "<&- >&- 2>&-"])
@pytest.mark.parametrize("more", [[], ["--prev-kv"]], ids=["quick", "full"])
def test_a_closed_stream_counts_as_the_null_device(single, space, closed, more):
    command = [sys.executable, "-m", "kvtools", "--endpoints", single.endpoints[0], "put", space, "b", *more]
    patient = "--dial-timeout=10s", "--command-timeout=10s"
    done = subprocess.run(["sh", "-c", f'"$@" {closed}', "sh", *command, *patient], capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")
    assert call_kvctl(single.endpoints, *PATIENT, "get", space).stdout == f"{space}\nb\n".encode()


def test_a_silent_name_server_leaves_the_command_to_the_full_one(quick, monkeypatch):
    has_ended = threading.Event()
    monkeypatch.setattr(plain_options._socket, "getaddrinfo", lambda *_: has_ended.wait() and [])
    try:
        assert (
            quick("put", "a", "b", endpoint="member.test:2379", timeouts=["--dial-timeout=50ms"])[0] is None
        )
    finally:
        has_ended.set()


def test_a_piped_certificate_is_left_unread(quick):
    reading, writing = os.pipe()
    os.write(writing, b"certificate")
    os.close(writing)
    with socket.create_server(("127.0.0.1", 0)) as silent, open(reading, "rb") as pipe:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        assert quick("get", "a", f"--cacert=/dev/fd/{reading}", endpoint=endpoint)[0] is None
        assert pipe.read() == b"certificate"


def headers(fields, flags=4):
    return hpack.Encoder().encode(fields), 1, flags


OK = {":status": "200", "content-type": "application/grpc"}
#: What a proxy may answer to a write, as bodies, types and flags of frames.
ANSWERS = {
    **{str(code): [headers({":status": str(code)}, 5)] for code in (400, 404, 418, 429, 502, 503)},
    "page": [headers({":status": "403", "content-type": "text/html"}), (b"<html>", 0, 1)],
    "padded": [headers(OK), (b"\3" + bytes(5) + bytes(3), 0, 8), headers({"grpc-status": "0"}, 5)],
    "full": [headers(OK | {"grpc-status": "8", "grpc-message": "too much"}, 5)],
    "late": [headers(OK | {"grpc-status": "14", "grpc-message": "etcdserver: request timed out"}, 5)],
}


@contextmanager
def proxy(frames):
    """Answers each put with these frames.  Yields its endpoint, and the list of the puts."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            with suppress(OSError):
                self.wfile.write(_frame(4, 0, 0))
                self.rfile.read(24)
                while len(head := self.rfile.read(9)) == 9:
                    body, stream = self.rfile.read(int.from_bytes(head[:3])), int.from_bytes(head[5:])
                    if head[3] in (4, 6) and not head[4]:  # SETTINGS and PING need an acknowledgement.
                        self.wfile.write(_frame(head[3], 1, 0, body * (head[3] == 6)))
                    elif head[3] == 0 and body:
                        puts.extend([body] * (b"value" in body))
                        self.wfile.write(
                            b"".join(_frame(kind, flags, stream, part) for part, kind, flags in frames)
                        )

    puts = []
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", puts
        finally:
            server.shutdown()


@pytest.mark.parametrize("name", ANSWERS)
def test_both_ways_send_a_write_once_and_report_a_proxys_answer_alike(quick, name):
    with proxy(ANSWERS[name]) as (endpoint, puts):
        code, printed, error = quick("put", "key", "value", endpoint=endpoint)
        assert len(puts) == 1
        full = call_kvctl([endpoint], *PATIENT, "put", "key", "value")
        assert len(puts) == 2
    assert (code, printed, error.endswith(UNKNOWN)) == (full.code, full.stdout, full.stderr.endswith(UNKNOWN))
    if name.isdigit():  # The words around the status differ between versions of grpc.
        assert name.encode() in error
        assert name.encode() in full.stderr
    elif name in ("full", "late"):
        assert error == full.stderr


def test_both_ways_do_the_same_with_generated_command_lines(
    quick, single, kv, space, seed_offset, monkeypatch
):
    rng, answered, count = random.Random(seed_offset), 0, effort(600)
    endpoint = single.endpoints[0]
    endpoints = (
        *[endpoint] * 12,
        f"{endpoint}/",
        endpoint.replace("127.0.0.1", "localhost"),
        "",
        f"{endpoint},",
    )
    extras = (
        *("--prefix", "--prefix", "--prefix=false", "--prefix=maybe", "--print-value-only", "--prefix="),
        *(
            "--cacert=",
            "--key=",
            "--user=",
            "--user=nobody:x",
            "-w=simple",
            "--hex",
            "--",
            "more",
            "--insecure-skip-tls-verify=false",
        ),
    )
    variables = [("KVCTL_HEX", "true"), ("KVCTL_CACERT", ""), ("ETCDCTL_CERT", ""), ("ETCDCTL_API", "3")]

    def stored():
        return [(record.key, record.value, record.version) for record in kv.get_prefix(space)]

    def reset():
        kv.delete_prefix(space)
        kv.txn(success=[op_put(space + "a", "1"), op_put(space + "a/ü", b"\xff\n")])

    for _ in range(count):
        command = rng.choice(["get", "put", "del"])
        line = [command, space + rng.choice(["", "a", "a/", "a/ü", "\udcff", "a b"])]
        line += [rng.choice(["", "get", "-", "x=y", "ü\udcfe"])] * (command == "put")
        for extra in rng.sample(extras, rng.choice([0, 0, 1, 2])):
            line.insert(rng.randint(0, len(line)), extra)
        chosen = rng.choice(endpoints)
        with monkeypatch.context() as patch:
            for name, value in rng.sample(variables, rng.random() < 0.2):
                patch.setenv(name, value)
            reset()
            before = stored()
            result, after = quick(*line, endpoint=chosen), stored()
            if result[0] is None:
                assert (result, after) == ((None, b"", b""), before), (seed_offset, line)
                continue
            reset()
            full = call_kvctl([chosen], *PATIENT, *line)
            assert (result, after) == ((full.code, full.stdout, full.stderr), stored()), (seed_offset, line)
            answered += 1
    assert answered > count / 4


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """Returns the files of a KVUser's Secret, and root's client.  A user's name is its prefix."""
    folder = tmp_path_factory.mktemp("guarded")
    authority = TestAuthority(folder)
    root, certified = authority.issue("root"), authority.issue("cert")
    tls = TlsConfig(ca_file=root.ca_file, cert_file=root.cert_file, key_file=root.key_file)
    with ClusterProcesses(folder, tls=root, flags={"bcrypt-cost": "4"}) as cluster:
        lines = ["user add root:x", "user grant-role root root"]
        for name in "app", "app+next", "cert", "other":
            lines += [f"user add {name}:{name}-pw", f"role add {name}", f"user grant-role {name} {name}"]
            lines += [f"role grant-permission {name} readwrite {name}/ --prefix"]
        options = f"--cacert={root.ca_file}", f"--cert={root.cert_file}", f"--key={root.key_file}", *PATIENT
        for line in *lines, "auth enable":
            assert call_kvctl(cluster.endpoints, *options, *line.split()).code == 0
        paths = {"ca.crt": root.ca_file, "tls.crt": certified.cert_file, "tls.key": certified.key_file}
        files = {name: path.read_text() for name, path in paths.items()}
        with Client(cluster.endpoints, tls=tls, timeout_s=DEADLINE_S) as client:
            yield (
                files | {"endpoints": cluster[0].client_url, "username": "app", "password": "app-pw\n"},
                client,
            )


def mount(folder, files):
    """Write a Secret's files as the kubelet does."""
    old = folder / os.readlink(folder / "..data") if (folder / "..data").exists() else None
    (new := folder / (f"{old.name}+" if old else "..v")).mkdir(parents=True)
    for name, text in files.items():
        (new / name).write_text(text)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..next").symlink_to(new.name)
    (folder / "..next").replace(folder / "..data")
    if old:
        shutil.rmtree(old)


@pytest.mark.usefixtures("quick")
def test_both_ways_log_in_alike(guarded, tmp_path, seed_offset, monkeypatch, capsysbinary):
    (files, root), rng = guarded, random.Random(seed_offset)
    url = files["endpoints"]
    other_name = url.replace("127.0.0.1", "localhost")
    edits = [
        *({name: None} for name in files),
        {"username": "app+next", "password": "app+next-pw"},
        {"password": "outdated"},
        {"tls.crt": None, "tls.key": None},
        {"ca.crt": TestAuthority(tmp_path / "foreign").ca_file.read_text()},
    ]
    flags = ["--user=other:other-pw", "--user=app", "--user=other", "--password=other-pw", "--user="]
    flags += [
        f"--endpoints={url}",
        f"--endpoints={other_name}",
        f"--endpoints={url.replace('https', 'http')}",
    ]
    variables = [("ETCDCTL_USER", "app:outdated"), ("KVCTL_USER", "other:other-pw"), ("KVCTL_PASSWORD", "")]
    variables += [("ETCDCTL_ENDPOINTS", url), ("ETCD_PEER_DOMAIN", "demo-peers.shop.svc")]

    def outcome(run):
        root.txn(success=[op_put(key, "old")])
        code, *printed = run()
        return (
            code,
            [re.sub(rb"[0-9.]+(m|\xc2\xb5)?s\b", b"TIME", text) for text in printed],
            root.get_prefix(key),
        )

    def quickly():
        status = plain.probe(line, is_etcdctl=False) if "health" in line else plain.on_keys(line)
        return status, *capsysbinary.readouterr()

    def fully():
        done = call_kvctl([], *line)
        return done.code, done.stdout, done.stderr

    commands = "get {}", "put {} new", "del {}", "endpoint health", "endpoint health --cluster -w json"
    answered, count = 0, effort(400)
    for number in range(count):
        is_plain = number < len(commands)  # These are the README's.
        key = "app/k" if is_plain else rng.choice(["app", "app", "app", "app+next", "cert", "other"]) + "/k"
        line = [*commands[number % len(commands)].format(key).split(), *PATIENT]
        line += rng.sample(flags, 0 if is_plain else rng.choice([0, 0, 1, 2]))
        edit = {} if is_plain else rng.choice(edits + [{}] * 8)
        if edit == {"endpoints": None}:
            line.append(f"--endpoints={url}")
        mount(tmp_path / str(number), {name: text for name, text in (files | edit).items() if text})
        with monkeypatch.context() as patch:
            patch.setattr(secret, "DEFAULT_FOLDER", str(tmp_path / str(number)))
            for name, value in rng.sample(variables, 0 if is_plain else rng.choice([0, 0, 1, 2])):
                patch.setenv(name, value)
            code, printed, records = outcome(quickly)
            values = [record.value for record in records]
            if code is None:
                assert (is_plain, printed, values) == (False, [b"", b""], [b"old"]), (seed_offset, line)
                continue
            *full, records = outcome(fully)
            assert [code, printed, values] == [*full, [each.value for each in records]], (seed_offset, line)
            answered += 1
    assert answered > count / 8


def test_roots_login_in_a_members_pod_stays_in_its_cluster(tmp_path, monkeypatch):
    mount(tmp_path, {"username": "root", "password": "x"})
    monkeypatch.setattr(secret, "DEFAULT_FOLDER", str(tmp_path))
    monkeypatch.setenv("ETCD_PEER_DOMAIN", "demo-peers.shop.svc")
    for endpoints, user in {"demo-0.demo-peers:2379": "root", "demo:2379,other:2379": None}.items():
        options = plain_options.parsed([f"--endpoints={endpoints}"], plain_options.CONNECTION_OPTIONS, ())[2]
        assert options.get("user") == user


def test_user_and_password_come_from_one_version_of_the_secret(tmp_path, monkeypatch):
    mount(tmp_path, {"username": "app", "password": "old"})
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    text_of = secret._text

    def read_and_rotate(path):
        if (text := text_of(path)) == "app":
            mount(tmp_path, {"username": "app+next", "password": "new"})
        return text

    monkeypatch.setattr(secret, "_text", read_and_rotate)
    assert secret.completed([], {})[1] == {"user": "app+next", "password": "new"}


@pytest.mark.parametrize("line", [["del", "", "--prefix"], ["get", "a", "--endpoints=127.1:1"]])
def test_what_the_full_command_refuses_is_not_even_dialled(line, monkeypatch):
    monkeypatch.setattr(plain, "connect", lambda *_: pytest.fail("it has connected"))
    assert plain.on_keys(line) is None


def test_a_password_without_a_user_is_left_to_the_full_command_which_warns(quick, single, kvctl):
    assert quick("get", "a", "--password=secret") == (None, b"", b"")
    probe = ["endpoint", "health", f"--endpoints={single.endpoints[0]}", "--password=secret", *PATIENT]
    assert plain.probe(probe, is_etcdctl=False) is None
    assert b"--password is ignored" in kvctl("get", "a", "--password=secret").stderr
