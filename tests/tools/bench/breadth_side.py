"""One side of `breadth`: a filled member, and the ways to reach it."""

import json
import random
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

import grpc
from google.protobuf.message import Message
from kvclient.txn import op_put
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest, TxnResponse
from kvtest.waiting import wait_until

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
    def __init__(
        self, is_ours: bool, endpoint: str, tools: Path, folder: Path, shape: Shape, stack: ExitStack
    ) -> None:
        self.is_ours = is_ours
        self.endpoint = endpoint
        self.folder = folder
        self.shape = shape
        self.stack = stack
        self.random = random.Random(1)
        self.channel = stack.enter_context(
            grpc.insecure_channel(endpoint, [("grpc.max_receive_message_length", -1)])
        )
        self._http = stack.enter_context(closing(HTTPConnection(endpoint)))
        self._tools = tools
        self._clients: dict[str, subprocess.Popen[str]] = {}
        #: The last revision before a hundredth of the keys was changed.
        self.old_revision = 0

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
        return self.channel.unary_unary(f"/{package}.{method}")(request.SerializeToString())

    def http(self, path: str, body: object = None) -> bytes:
        self._http.request("POST" if body else "GET", path, json.dumps(body) if body else None)
        response = self._http.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    def command(self, *words: str | Path, is_offline: bool = False) -> list[str | Path]:
        tool = self._tools / ("kvctl" if self.is_ours else "etcdutl" if is_offline else "etcdctl")
        return [tool, *words] if is_offline else [tool, f"--endpoints={self.endpoint}", *words]

    def run(self, *words: str | Path, is_offline: bool = False, stdin: bytes = b"") -> None:
        command = self.command(*words, is_offline=is_offline)
        with (self.folder / "output").open("wb") as output:
            done = subprocess.run(command, input=stdin, stdout=output, stderr=subprocess.PIPE, check=False)
        assert done.returncode == 0, done.stderr

    def time_in_python(self, module: str, row: str) -> float:
        """Time a row of `breadth_clients`. Each library has its own process, because their modules clash."""
        if module not in self._clients:
            python = self._tools / "python" if self.is_ours else sys.executable
            command = [python, Path(__file__).with_name("breadth_clients.py"), module, self.endpoint]
            pipe = subprocess.PIPE
            self._clients[module] = self.stack.enter_context(
                subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
            )
        client = self._clients[module]
        print(row, file=client.stdin, flush=True)
        return float(client.stdout.readline())
