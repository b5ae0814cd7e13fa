"""A cluster of one member, of kvcluster or etcd. The hunt reads and writes without the project's client."""

import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import grpc
from kvtest.bad_days.stage import CLOCKS, TIMEOUT_S, Stage
from kvtest.bad_days.truth import Data, Pair, State
from kvtest.forks import ForkedProcess
from kvtest.processes import wait_until
from kvtest.programs import program
from kvtest.released.data import Calls

__all__ = ["Server", "copy_directory", "is_refusal"]

_FLAGS = ("--heartbeat-interval=20", "--election-timeout=100", "--bcrypt-cost=4")


class Server:
    def __init__(self, stage: Stage, name: str, *flags: str, is_etcd: bool = False) -> None:
        self._stage, self._flags, self.is_etcd = stage, flags, is_etcd
        self.checkout, self.clock = stage.checkout, ""
        self.data_dir = stage.directory / f"{name}.data"
        #: The tools know only the public URL.
        self.url = self.public_url = stage.new_url()
        self._peer_url = stage.new_url()
        #: The flags that a restore needs as well.
        self.identity = (
            f"--name={name}",
            f"--data-dir={self.data_dir}",
            f"--initial-cluster={name}={self._peer_url}",
            f"--initial-advertise-peer-urls={self._peer_url}",
        )
        self._process: ForkedProcess | subprocess.Popen[bytes] | None = None

    def restart(self, *extra: str) -> None:
        """Kill the member if it runs, start it, and wait until it leads."""
        self.kill()
        flags = [*self.identity, *_FLAGS, *self._flags, *extra, f"--listen-peer-urls={self._peer_url}"]
        flags += [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.public_url}"]
        log = self.data_dir.with_suffix(".log")
        if self.is_etcd:
            with log.open("ab") as file:
                self._process = subprocess.Popen([program("etcd"), *flags], stdout=file, stderr=file)
        else:
            ahead_s = CLOCKS[self.clock]
            self._process = ForkedProcess("kvnode", flags, log, checkout=self.checkout, clock_ahead_s=ahead_s)
        self._stage.processes.append(self._process)
        wait_until(self._leads, what=f"{log.stem} leads", timeout_s=TIMEOUT_S)

    def _leads(self) -> bool:
        if (status := self._process.poll()) is not None:
            raise ChildProcessError(f"the member of {self.data_dir.name} exited with {status}")
        try:
            return bool(self.call("Maintenance/Status").leader)
        except grpc.RpcError:
            return False

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def freeze(self) -> None:
        self._process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def thaw(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def call(self, method: str, **fields: Any) -> Any:
        # Channels that share their connections also share the pause after a failed attempt.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(self.url.removeprefix("http://"), options) as channel:
            return Calls(channel, waits=False)(method, **fields)

    def data(self, revision: int = 0, *, serializable: bool = False) -> Data:
        found = self.call(
            "KV/Range", key=b"\0", range_end=b"\0", revision=revision, serializable=serializable
        )
        pairs = {
            (
                each.key.decode(),
                Pair(each.value.decode(), each.create_revision, each.mod_revision, each.lease),
            )
            for each in found.kvs
        }
        return Data(revision or found.header.revision, frozenset(pairs))

    def state(self) -> State:
        return State(self.data(), frozenset(self.call("Auth/UserList").users))

    def takes_writes(self) -> bool:
        try:
            self.call("KV/DeleteRange", key=b"never written")
        except grpc.RpcError as error:
            if is_refusal(error):
                return False
            raise
        return True


def is_refusal(error: grpc.RpcError) -> bool:
    """Whether a fence has refused the call, so that it certainly changed nothing."""
    return error.code() in (grpc.StatusCode.DATA_LOSS, grpc.StatusCode.FAILED_PRECONDITION)


def copy_directory(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)  # logs are mostly zeros
