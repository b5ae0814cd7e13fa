"""Certificates, chains, keys and their files, on the client port, the peer port, and in the client."""

import contextlib
import socket
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
from kvnode.pb import rpc_pb2
from kvnode.transport.frames import FRAME_HEAD_BYTES, FrameType, frame
from kvnode.transport.handshake import Hello, Purpose
from kvtest.certificate_cases import CASES, HERE, LAX_IN_GRPC, NOT_IN_GRPC, Case, Files, files
from kvtest.pki import authority, common_names, issue
from kvtest.ports import free_port
from kvtest.processes import MemberFiles, MemberProcess
from kvtest.setups import Setup, Side
from kvtest.waiting import DEADLINE_S

_SAMPLES = ("issuing CA trusted", "files with bag attributes")
_GET = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
_TYPE = slice(FRAME_HEAD_BYTES - 1, FRAME_HEAD_BYTES)
_HELLO = frame(
    FrameType.HELLO, Hello(purpose=Purpose.JOIN, cluster_id=0, from_id=0, to_id=0, peer_urls=()).encode()
)


def setups() -> Iterator[Setup]:
    for case in CASES:
        run = partial(_run_case, case)
        yield Setup(
            f"tls/{case.name}",
            run,
            case.known,
            _ours(case) if case.known else None,
            is_sample=case.name in _SAMPLES,
        )
    for flag in "listen-client-urls", "listen-client-http-urls":
        yield Setup(f"tls/http and https on one port of --{flag}", partial(_one_port, flag))
    for flag in "listen-peer-urls", "listen-metrics-urls":
        known = "kvnode serves both on every kind of port"
        yield Setup(
            f"tls/http and https on one port of --{flag}", partial(_one_port, flag), known, [True] * 2
        )
    yield Setup("tls/the user of a certificate with two common names", partial(_user, "http2"))
    yield Setup("tls/the user of a certificate with two common names, grpcio", partial(_user, "grpcio"))


def _ours(case: Case) -> object:
    if case.accepts is None:
        return "exits"
    caller, server = case.accepts
    return {
        "client": caller,
        "peer": caller,
        "dial": server,
        "ctl": (caller and server and case.known != NOT_IN_GRPC) or case.known == LAX_IN_GRPC,
    }


def _member(side: Side, given: Files) -> tuple[MemberProcess, str]:
    """Return a member with these files, and the address of a second client port, without TLS."""
    contents = {"ca": given.trusted, "crt": given.chain, "key": given.key, "other": given.other}
    for name, content in contents.items():
        (side.folder / name).write_bytes(content)
    paths = MemberFiles(
        ca_file=side.folder / "ca", cert_file=side.folder / "crt", key_file=side.folder / "key"
    )
    member, plain = side.member(tls=paths), f"127.0.0.1:{free_port()}"
    member.flags["listen-client-urls"] += f",http://{plain}"
    member.flags |= {"heartbeat-interval": "20", "election-timeout": "100"}
    if given.revoked is not None:
        (side.folder / "crl").write_bytes(given.revoked)
        member.flags |= dict.fromkeys(("client-crl-file", "peer-crl-file"), str(side.folder / "crl"))
    if given.allowed_cn:
        member.flags["peer-cert-allowed-cn"] = given.allowed_cn
    if given.allowed_hostname:
        flags = ("client-cert-allowed-hostname", "peer-cert-allowed-hostname")
        member.flags |= dict.fromkeys(flags, given.allowed_hostname)
    return member, plain


def _run_case(case: Case, side: Side) -> object:
    given = case.make()
    member, plain = _member(side, given)
    if (started := side.start(member)) != "serves":
        return started
    other = side.folder / "other"
    outcome = {
        "client": _answers(side, member.client_url, other),
        "peer": _answers(side, member.peer_url, other, is_peer=True),
        "dial": _dials(plain, given.host, other),
    }
    # etcdctl tries until its time is up, so it gets much time only if it is likely to succeed.
    timeout = "30s" if outcome["client"] and (outcome["dial"] or given.allowed_cn) else "1s"
    endpoint = member.client_url.replace("127.0.0.1", given.host)
    options = [f"--endpoints={endpoint}", f"--dial-timeout={timeout}", f"--command-timeout={timeout}"]
    options += ["--cacert=ca", "--cert=crt", "--key=key"]
    # kvctl's `get` has its own transport. Both must accept a good certificate, and neither a bad one.
    served = (side.ctl(*options, *words).returncode == 0 for words in (["get", "k"], ["member", "list"]))
    return outcome | {"ctl": all(served) if all(case.accepts or [False]) else any(served)}


def _context(protocol: int, pem: Path) -> ssl.SSLContext:
    """Return a context that presents any certificate, and checks none."""
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(pem)
    return context


def _answers(side: Side, url: str, pem: Path, *, is_peer: bool = False) -> bool:
    """Return whether the member serves a caller with this certificate."""
    is_http = not is_peer or side.program.name == "etcd"
    port = int(url.rpartition(":")[2])
    with contextlib.ExitStack() as stack, contextlib.suppress(ssl.SSLError, ConnectionError):
        connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), DEADLINE_S))
        if url.startswith("https"):
            connection = stack.enter_context(_context(ssl.PROTOCOL_TLS_CLIENT, pem).wrap_socket(connection))
        connection.sendall(_GET if is_http else _HELLO)
        answer = connection.recv(100)
        return answer.startswith(b"HTTP/1.1 ") if is_http else answer[_TYPE] == bytes([FrameType.WELCOME])
    return False


def _dials(plain: str, host: str, pem: Path) -> bool:
    """Add a learner with this certificate, and return whether the member sends it anything."""
    with socket.create_server(("127.0.0.1", 0)) as server, grpc.insecure_channel(plain) as channel:
        server.settimeout(DEADLINE_S)
        request = rpc_pb2.MemberAddRequest(
            peerURLs=[f"https://{host}:{server.getsockname()[1]}"], isLearner=True
        )
        add = channel.unary_unary("/etcdserverpb.Cluster/MemberAdd")
        add(request.SerializeToString(), timeout=DEADLINE_S, wait_for_ready=True)
        # Several attempts, because a busy machine may run one into its timeout.
        for _ in range(3):
            with server.accept()[0] as connection, contextlib.suppress(ssl.SSLError, ConnectionError):
                connection.settimeout(DEADLINE_S)
                with _context(ssl.PROTOCOL_TLS_SERVER, pem).wrap_socket(
                    connection, server_side=True
                ) as secured:
                    if secured.recv(1):
                        return True
    return False


def _one_port(flag: str, side: Side) -> object:
    root = authority()
    member, _ = _member(side, files(issue("member", root, HERE), [root]))
    port = free_port()
    urls = [f"{scheme}://127.0.0.1:{port}" for scheme in ("http", "https")]
    member.flags[flag] = ",".join([*member.flags.get(flag, "").split(), *urls])
    if (started := side.start(member)) != "serves":
        return started
    return [_answers(side, url, side.folder / "other", is_peer="peer" in flag) for url in urls]


def _user(rpc: str, side: Side) -> object:
    root = authority()
    member, plain = _member(side, files(issue("member", root, HERE), [root]))
    if side.program.name == "kvnode":
        member.flags["rpc"] = rpc
    side.start(member)
    for command in "user add root --no-password", "user grant-role root root", "auth enable":
        side.ctl(
            f"--endpoints=http://{plain}", "--dial-timeout=30s", "--command-timeout=30s", *command.split()
        )
    outcome = {}
    for names in ("root", "alice"), ("Users", "root"):
        leaf = issue(common_names(*names), root)
        (side.folder / "user").write_bytes(leaf.pem + leaf.key_pem())
        options = ["--cacert=ca", "--cert=user", "--key=user", "--dial-timeout=30s", "--command-timeout=30s"]
        outcome[names] = side.ctl(f"--endpoints={member.client_url}", *options, "get", "k").returncode == 0
    return outcome
