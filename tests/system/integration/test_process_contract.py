"""What supervisors rely on: how a member starts, reports that it is ready, and stops."""

import contextlib
import datetime
import http.client
import json
import os
import pty
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import kvnode
import pytest
from kvnode.pb import rpc_pb2
from kvtest.commands import run_kvctl
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.costly, pytest.mark.fresh_processes]

MakeCluster = Callable[..., ClusterProcesses]

READY = "ready to serve client requests"
#: On an idle machine, a member stops within 1.5 s. If it waited for its clients, it would never stop.
EXIT_S = 15.0
#: Runs ``kvnode`` without any help from the environment.
BARE_SCRIPT = f"""
import sys
sys.path.insert(0, {str(Path(kvnode.__file__).parent.parent)!r})
from kvnode.cli import main
sys.exit(main())
"""


def logged(member: MemberProcess, what: str) -> list[dict[str, object]]:
    lines = [json.loads(line) for line in member.log_text.splitlines() if line.startswith("{")]
    return [line for line in lines if what in line["msg"]]


def ready_lines(member: MemberProcess) -> list[dict[str, object]]:
    return logged(member, READY)


def wait_ready(member: MemberProcess, *, times: int = 1) -> None:
    wait_until(lambda: len(ready_lines(member)) >= times, what=f"{member.name} says that it is ready")


@contextlib.contextmanager
def started(member: MemberProcess, **options: object) -> Iterator["subprocess.Popen[bytes]"]:
    """Run a member with its own flags. ``options`` are those of ``Popen``."""
    argv = [sys.executable, "-c", BARE_SCRIPT, *(f"--{flag}={value}" for flag, value in member.flags.items())]
    process = subprocess.Popen(argv, **options)  # type: ignore[call-overload]
    try:
        yield process
    finally:
        process.kill()
        process.wait()


# Starting.


def test_a_member_starts_with_nothing_but_a_path_in_its_environment(cluster: MakeCluster) -> None:
    member = cluster(1, is_started=False)[0]
    with member.log_path.open("wb") as log, started(member, env={"PATH": os.environ["PATH"]}, stderr=log):
        wait_ready(member)
        assert run_kvctl([member.client_url], "put", "k", "v").code == 0


def test_a_member_starts_under_a_pseudo_terminal(cluster: MakeCluster) -> None:
    member = cluster(1, is_started=False)[0]
    ours, theirs = pty.openpty()
    try:
        with started(member, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True):
            said = b""
            deadline_s = time.monotonic() + 60
            while READY.encode() not in said:
                can_read, _, _ = select.select([ours], [], [], deadline_s - time.monotonic())
                assert can_read, said
                said += os.read(ours, 65536)
            assert run_kvctl([member.client_url], "put", "k", "v").code == 0
    finally:
        os.close(ours)
        os.close(theirs)


def test_an_empty_data_directory_is_accepted_and_the_initial_flags_may_stay(cluster: MakeCluster) -> None:
    trio = cluster(3, is_started=False)
    for member in trio:
        member.data_dir.mkdir()
        (member.data_dir / "lost+found").mkdir()
    trio.start()
    assert trio[0].flags["initial-cluster-state"] == "new"
    assert run_kvctl(trio.endpoints, "put", "k", "v").code == 0
    for member in trio:
        member.restart(is_clean=True)
    assert run_kvctl(trio.endpoints, "get", "k").text == "k\nv\n"


def test_slow_modules_are_imported_only_when_they_are_needed() -> None:
    """Each of these takes 2 to 200 ms, so it is imported only where it is used."""
    late = (
        *("bcrypt", "cryptography", "jwt", "prometheus_client", "yaml", "click", "rich", "kvclient"),
        *("httptools", "kvnode.rpc.gateway.server", "html", "difflib"),
    )
    code = (
        "import sys, kvnode.cli.command, kvnode.cli.node, kvnode.server.member, kvnode.transport.peers\n"
        f"print([name for name in {late!r} if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_a_start_takes_little_cpu_time(cluster: MakeCluster) -> None:
    """CPU time is most of the time that a start takes, and is the same on a busy machine."""
    members = cluster(3, is_started=False)
    for member in members:
        member.start()
    for member in members:
        wait_ready(member)
    assert max(cpu_s(member.pid) for member in members) < 2.0  # less than half of it on an idle machine


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


# Readiness.


def test_a_member_logs_once_that_it_is_ready_after_the_cluster_knows_it(cluster: MakeCluster) -> None:
    trio = cluster(3, is_started=False)
    for member in trio:
        member.start()
    for member in trio:
        wait_ready(member)
        # This reads the member's own state: it has applied what it published.
        members = member_list(member)
        own_id = members.header.member_id
        own = next(each for each in members.members if own_id == each.ID)
        assert (own.name, list(own.clientURLs)) == (member.name, [member.client_url])
        assert member.http_get("/health")[0] == 200
        assert member.http_get("/readyz")[0] == 200
        assert run_kvctl([member.client_url], "put", member.name, "v").code == 0
    trio.leader().kill()
    trio.leader()
    for member in trio:
        [line] = ready_lines(member)
        assert line["level"] == "info"
        assert str(line["ts"]).endswith("Z")
        assert str(line["caller"]).startswith("cli/node.py:")
        assert line["listen-client-urls"] == [member.client_url]
        for words, url in (
            ("serving peer traffic", member.peer_url),
            ("serving client traffic insecurely; this is strongly discouraged!", member.client_url),
        ):
            [serving] = logged(member, words)
            assert serving["address"] == url.partition("://")[2]
        assert len(logged(member, "serving metrics")) == 1


def member_list(member: MemberProcess) -> rpc_pb2.MemberListResponse:
    with grpc.insecure_channel(member.client_url.partition("://")[2]) as channel:
        call = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberList",
            request_serializer=rpc_pb2.MemberListRequest.SerializeToString,
            response_deserializer=rpc_pb2.MemberListResponse.FromString,
        )
        response: rpc_pb2.MemberListResponse = call(
            rpc_pb2.MemberListRequest(linearizable=False), timeout=DEADLINE_S
        )
        return response


def test_a_member_without_a_quorum_is_not_ready_and_answers_probes_at_once(cluster: MakeCluster) -> None:
    lonely = cluster(3, is_started=False)[0]
    lonely.start()
    lonely.wait_listening()
    wait_until(
        lambda: "[-]linearizable_read failed: etcdserver: no leader\n" in lonely.http_get("/readyz")[1],
        what="it says that it has no leader",
    )
    for path in ("/readyz", "/health"):
        # A read that waited for a leader would take seven seconds.
        assert lonely.http_get(path, timeout_s=6.0)[0] == 503
    assert lonely.http_get("/livez")[0] == 200
    assert ready_lines(lonely) == []


@pytest.mark.impatient
def test_a_probe_that_waits_for_a_read_is_answered_when_the_leader_is_lost(trio: ClusterProcesses) -> None:
    survivor = trio.leader()
    for member in trio:
        if member is not survivor:
            member.kill()
    status, body = survivor.http_get("/readyz")
    assert status == 503
    # The leader steps down after an election timeout. Until then, the read waits.
    assert "[-]linearizable_read failed: etcdserver: no leader\n" in body


def test_the_init_system_is_notified_when_the_member_is_ready(cluster: MakeCluster, tmp_path: Path) -> None:
    member = cluster(1, is_started=False)[0]
    address = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
        notify.bind(address)
        notify.settimeout(DEADLINE_S)
        with (
            member.log_path.open("wb") as log,
            started(member, env=os.environ | {"NOTIFY_SOCKET": address}, stderr=log),
        ):
            assert notify.recv(100) == b"READY=1"
            assert len(ready_lines(member)) == 1


# Stopping.


def test_sigterm_hands_over_and_stops_a_member_despite_open_streams(slow_electors: ClusterProcesses) -> None:
    leader = slow_electors.leader()
    target = leader.client_url.partition("://")[2]
    host, _, port = target.rpartition(":")
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(socket.create_connection((host, int(port)))) for _ in range(20)]
        unlimited = [("grpc.max_receive_message_length", -1)]
        channel = stack.enter_context(grpc.insecure_channel(target, unlimited))
        watches = [open_watch(channel) for _ in range(20)]
        for number in range(50):
            # More than a stream that nobody reads can hold.
            put(channel, b"big%d" % number, bytes(500_000))
        snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"")
        next(snapshot)
        request = rpc_pb2.RangeRequest(key=b"big", range_end=b"bih").SerializeToString()
        ranges = [channel.unary_stream("/etcdserverpb.KV/RangeStream")(request) for _ in range(3)]
        for stream in ranges:
            next(stream)
        assert leader.terminate(EXIT_S) == 0
        for watch in watches:
            with pytest.raises(grpc.RpcError):
                next(watch)
        del idle
    [begun] = logged(leader, "transferring leadership")
    taken = [line for member in slow_electors for line in logged(member, "leads term 3")]
    assert min(str(line["ts"]) for line in taken) < later(str(begun["ts"]), 10.0)


def later(timestamp: str, seconds: float) -> str:
    moment = datetime.datetime.fromisoformat(timestamp) + datetime.timedelta(seconds=seconds)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")


def put(channel: grpc.Channel, key: bytes, value: bytes) -> None:
    channel.unary_unary("/etcdserverpb.KV/Put")(
        rpc_pb2.PutRequest(key=key, value=value).SerializeToString(), timeout=DEADLINE_S
    )


def open_watch(channel: grpc.Channel) -> Iterator[bytes]:
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
    hold = iter([request.SerializeToString()])

    def requests() -> Iterator[bytes]:
        yield next(hold)
        # The stream stays open from this side until the channel closes.
        closed.wait()

    closed = threading.Event()
    responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(requests())
    responses.add_callback(closed.set)
    next(responses)
    return responses  # type: ignore[no-any-return]


def test_a_second_signal_ends_a_member_at_once(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    pid = member.pid
    with grpc.insecure_channel(member.client_url.partition("://")[2]) as channel:
        watch = open_watch(channel)
        member.pause()
        # Both wait until it runs again, so that it has begun no orderly end when the second arrives.
        os.kill(pid, signal.SIGTERM)
        os.kill(pid, signal.SIGINT)
        member.resume()
        assert member.wait_exit() == 1
        del watch
    assert "second signal: stopping at once" in member.log_text


# Child processes and frozen ones.


def test_a_member_has_no_child_processes(trio: ClusterProcesses) -> None:
    for member in trio:
        threads = Path(f"/proc/{member.pid}/task").iterdir()
        assert [child for thread in threads for child in (thread / "children").read_text().split()] == []


# File descriptors.


def test_without_free_descriptors_new_clients_are_refused_and_the_others_served(cluster: MakeCluster) -> None:
    members = cluster(1, is_started=False)
    member = members[0]
    member.command = ("bash", "-c", 'ulimit -n 150 && exec "$@"', "bash", *member.command)
    members.start()
    port = int(member.client_url.rpartition(":")[2])

    def asks(client: http.client.HTTPConnection, path: str = "/livez", body: str | None = None) -> bool:
        try:
            client.request("POST" if body else "GET", path, body)
            answer = client.getresponse()
            return answer.read() != b"" and answer.status == 200
        except (ConnectionError, http.client.RemoteDisconnected):
            return False

    clients = [http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S) for _ in range(200)]
    assert asks(clients[0], "/v3/kv/put", '{"key":"aw=="}')
    answered = [asks(client) for client in clients]
    assert all(answered[:50])
    assert not all(answered)
    # These writes are large enough to need new files.
    put = json.dumps({"key": "aw==", "value": "dnZ2" * 300_000})
    for _ in range(80):
        assert asks(clients[0], "/v3/kv/put", put), member.log_tail
    assert "too many connections" in member.log_text
    for client in clients:
        client.close()
    wait_until(
        lambda: run_kvctl([member.client_url], "put", "k", "v").code == 0, what="new clients are accepted"
    )


def test_a_member_raises_a_low_soft_limit_of_descriptors(cluster: MakeCluster) -> None:
    members = cluster(1, is_started=False)
    members[0].command = ("bash", "-c", 'ulimit -S -n 100 && exec "$@"', "bash", *members[0].command)
    members.start()
    limits = Path(f"/proc/{members[0].pid}/limits").read_text()
    [line] = [line for line in limits.splitlines() if line.startswith("Max open files")]
    soft, hard = line.split()[3:5]
    assert soft == hard != "100"
