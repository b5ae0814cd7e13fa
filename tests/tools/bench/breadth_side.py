"""One side of `breadth`: a filled member, and the ways to reach it."""

import json
import os
import random
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import grpc
from google.protobuf.message import Message
from kvclient.txn import op_put
from kvnode.pb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse, RangeRequest, TxnRequest, TxnResponse
from kvtest.certificates import TestAuthority
from kvtest.waiting import wait_until
from servers import Cluster

DATA = b"/data/"
_TXN_BYTES = 1_000_000


@dataclass(frozen=True)
class Shape:
    keys: int
    key_bytes: int
    value_bytes: int
    versions: int

    def key(self, number: int) -> bytes:
        return DATA + (b"%07d" % number).ljust(self.key_bytes - len(DATA), b"k")


class Side:
    def __init__(self, is_ours: bool, cluster: Cluster, tools: Path, shape: Shape, stack: ExitStack) -> None:
        self.is_ours = is_ours
        self.cluster = cluster
        (self.endpoint,) = cluster.endpoints
        self.folder = cluster.directory
        self.shape = shape
        self.stack = stack
        self.random = random.Random(1)
        #: The user's token, for gRPC.
        self.metadata: tuple[tuple[str, str], ...] = ()
        options = [("grpc.max_receive_message_length", -1)]
        if cluster.authority is None:
            self.channel = stack.enter_context(grpc.insecure_channel(self.endpoint, options))
            self._http = stack.enter_context(closing(HTTPConnection(self.endpoint)))
        else:
            self._log_in(cluster.authority, options)
        self._tools = tools
        self._clients: dict[str, subprocess.Popen[str]] = {}
        #: The last revision before a hundredth of the keys was changed.
        self.old_revision = 0

    def _log_in(self, authority: TestAuthority, options: list[tuple[str, int]]) -> None:
        name, _, password = self.cluster.user.partition(":")
        files = authority.issue(name)
        self.cluster = replace(self.cluster, tls=files)
        # The two Secrets of a KVUser: with a password, and with only a certificate.
        for folder, login in ("password", {"password": password}), ("certificate", {}):
            entries = {"endpoints": f"https://{self.endpoint}", "username": name, **login}
            entries["KVCLUSTER_RECEIPTS_UNDER"] = "/"
            entries |= {"ca.crt": files.ca_file.read_text(), "tls.crt": files.cert_file.read_text()}
            (self.folder / folder).mkdir()
            for entry, text in (entries | {"tls.key": files.key_file.read_text()}).items():
                (self.folder / folder / entry).write_text(text)
        pem = (file.read_bytes() for file in (files.ca_file, files.key_file, files.cert_file))
        channel = grpc.secure_channel(self.endpoint, grpc.ssl_channel_credentials(*pem), options)
        self.channel = self.stack.enter_context(channel)
        answer = self.call("Auth/Authenticate", AuthenticateRequest(name=name, password=password))
        self.metadata = (("token", AuthenticateResponse.FromString(answer).token),)
        # The gateway refuses a certificate that names a user.
        context = replace(self.cluster, tls=authority.issue("")).ssl_context()
        context.set_alpn_protocols(["http/1.1"])
        self._http = self.stack.enter_context(closing(HTTPSConnection(self.endpoint, context=context)))

    def fill(self) -> None:
        wait_until(lambda: self.call("KV/Range", RangeRequest(key=DATA)), ignoring=grpc.RpcError)
        numbers = list(range(self.shape.keys))
        for _ in range(self.shape.versions):
            self.random.shuffle(numbers)
            self.old_revision = self._write(numbers)
        self._write(numbers[::100])

    def _write(self, numbers: Sequence[int]) -> int:
        shape, revision = self.shape, 0
        count = min(100, _TXN_BYTES // (shape.key_bytes + shape.value_bytes))
        for at in range(0, len(numbers), count):
            puts = [op_put(shape.key(number), self.value()) for number in numbers[at : at + count]]
            revision = TxnResponse.FromString(self.call("KV/Txn", TxnRequest(success=puts))).header.revision
        return revision

    def value(self) -> bytes:
        return self.random.randbytes(self.shape.value_bytes // 2).hex().encode()

    def any_key(self) -> bytes:
        return self.shape.key(self.random.randrange(self.shape.keys))

    def call(self, method: str, request: Message, package: str = "etcdserverpb") -> bytes:
        """Return the answer unparsed, so that the client takes little of the time."""
        return self.channel.unary_unary(f"/{package}.{method}")(
            request.SerializeToString(), metadata=self.metadata
        )

    def http(self, path: str, body: object = None) -> bytes:
        headers = {"Authorization": self.metadata[0][1]} if self.metadata else {}
        self._http.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        response = self._http.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    def command(
        self, *words: str | Path, is_offline: bool = False, login: str = "password"
    ) -> list[str | Path]:
        """With a login, kvctl reads a Secret. etcdctl can't, so it gets the same as options."""
        tool = self._tools / ("kvctl" if self.is_ours else "etcdutl" if is_offline else "etcdctl")
        if is_offline or (self.is_ours and self.metadata):
            return [tool, *words]
        cluster = self.cluster if login == "password" else replace(self.cluster, user="")
        return [tool, *cluster.client_flags, *words]

    def environment(self, login: str = "password") -> dict[str, str]:
        secret = {"KVCLUSTER_CREDENTIALS": str(self.folder / login)} if self.metadata else {}
        return os.environ | secret

    def run(
        self, *words: str | Path, is_offline: bool = False, stdin: bytes = b"", login: str = "password"
    ) -> None:
        command, environment = (
            self.command(*words, is_offline=is_offline, login=login),
            self.environment(login),
        )
        with (self.folder / "output").open("wb") as output:
            done = subprocess.run(
                command, input=stdin, stdout=output, stderr=subprocess.PIPE, env=environment, check=False
            )
        assert done.returncode == 0, done.stderr

    def time_in_python(self, module: str, row: str) -> float:
        """Time a row of `breadth_clients`. Each library has its own process, because their modules clash."""
        if module not in self._clients:
            python = self._tools / "python" if self.is_ours else sys.executable
            command = [python, Path(__file__).with_name("breadth_clients.py"), module, self.endpoint]
            pipe = subprocess.PIPE
            self._clients[module] = self.stack.enter_context(
                subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=self.environment())
            )
        client = self._clients[module]
        print(row, file=client.stdin, flush=True)
        return float(client.stdout.readline())
