"""Three members of any server, each on its own host, with their clients and the ways to hurt them."""

import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

import grpc
from kvnode.pb import rpc_pb2 as pb
from kvtest.chaos import slow_syncs
from kvtest.documents import ROOT
from kvtest.processes import MemberProcess
from kvtest.programs import build_go_client
from kvtest.waiting import wait_until
from kvtools.local.members import Members

LOOPBACK_URL = "http://127.0.0.1:2379"
_PROGRAM = ROOT / "build/bench/day-clients"


class Record(NamedTuple):
    """One line of clients.go."""

    kind: str
    key: str
    begun_s: float
    ended_s: float
    is_good: bool


def build_clients():
    build_go_client(_PROGRAM, Path(__file__).with_name("clients.go"))


def _ask(members, method, request):
    """Ask the members in turn until one answers."""
    turns = cycle(members)

    def attempt():
        member = next(turns)
        options = [("grpc.max_reconnect_backoff_ms", 200)]
        with grpc.insecure_channel(f"{member.host}:{member.port}", options) as channel:
            call = channel.unary_unary(f"/etcdserverpb.KV/{method}")
            return call(request.SerializeToString(), 2, wait_for_ready=True)

    return wait_until(attempt, f"an answer to {method}", ignoring=grpc.RpcError)


class Site(ExitStack):
    """Members are named by their position. After ``settle``, the leader has 0."""

    def __init__(self, network, directory, command, *, has_slow_disks=False):
        super().__init__()
        self._network, self._directory = network, directory
        directory.mkdir()
        names = [f"{directory.name}m{number}" for number in range(3)]
        self.members = Members(self._member(name, command, has_slow_disks) for name in names).members

    def _member(self, name, command, has_slow_disk):
        host = self._network.add(name)
        if has_slow_disk:
            command = [sys.executable, "-SP", slow_syncs.__file__, f"{self._directory}/{name}.sync", *command]
        member = MemberProcess(
            name, self._directory, command=[*self._network.inside(name), *command], host=host
        )
        member.flags["listen-client-urls"] += f",{LOOPBACK_URL}"
        self.callback(member.kill)
        return member

    def start(self):
        for member in self.members:
            if not member.is_running:
                member.start()

    def settle(self):
        self.start()
        for member in self.members:
            _ask([member], "Put", pb.PutRequest(key=b"k"))
        self.members.sort(key=lambda member: not member.leads())

    def keys(self, prefix):
        request = pb.RangeRequest(key=prefix.encode(), range_end=prefix.encode() + b"\xff", keys_only=True)
        answer = pb.RangeResponse.FromString(_ask(self.members[::-1], "Range", request))
        return {pair.key.decode() for pair in answer.kvs}

    def delete(self, key):
        _ask(self.members[::-1], "DeleteRange", pb.DeleteRangeRequest(key=key.encode()))

    def write_often(self, position, seconds):
        """Send a member a put every 20 ms, or sooner if it answers."""
        member, end_s = self.members[position], time.monotonic() + seconds
        with grpc.insecure_channel(f"{member.host}:{member.port}") as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            while time.monotonic() < end_s:
                with suppress(grpc.RpcError):
                    put(pb.PutRequest(key=b"k").SerializeToString(), 0.02, wait_for_ready=True)

    def client(self, name, positions, *, is_local=False, **flags):
        members = [self.members[position] for position in positions]
        flags["endpoints"] = LOOPBACK_URL if is_local else ",".join(each.client_url for each in members)
        command = [*(self._network.inside(members[0].name) if is_local else ()), _PROGRAM]
        command += [f"-{flag}={value}" for flag, value in ({"prefix": f"{name}/"} | flags).items()]
        with (self._directory / f"{name}.calls").open("w") as output:
            process = self.enter_context(subprocess.Popen(command, stdout=output))
        self.callback(process.kill)
        return process

    def records(self, name):
        file = self._directory / f"{name}.calls"
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [
            Record(kind, key, int(begun) / 1e6, int(ended) / 1e6, is_good == "true")
            for kind, key, begun, ended, is_good in map(str.split, lines)
        ]

    def drop(self, links, packets=""):
        """Drop packets on links such as "01", which is that from member 0 to member 1."""
        for link in links.split():
            sender, receiver = (self.members[int(position)].name for position in link)
            self._network.drop(receiver, [sender], only=packets)

    def interrupt(self, lost, seconds):
        """Cut these members off from all others for a moment. Their clients still reach them."""
        senders_of = {
            receiver.name: [
                each.name for each in self.members if each is not receiver and {each, receiver} & {*lost}
            ]
            for receiver in self.members
        }
        self._network.interrupt(senders_of, seconds)

    def leader(self):
        return wait_until(lambda: next((each for each in self.members if each.leads()), None), "a leader")

    def unplug(self, position):
        self._network.plug(self.members[position].name, is_in=False)

    def plug(self, position):
        self._network.plug(self.members[position].name, is_in=True)

    def narrow(self, position, *, inbound):
        self._network.narrow(self.members[position].name, "8mbit", inbound=inbound)

    def slow_syncs(self, position, seconds):
        (self._directory / f"{self.members[position].name}.sync").write_text(str(seconds))

    def repair(self):
        for position, member in enumerate(self.members):
            self._network.heal(member.name)
            self.plug(position)
            self.slow_syncs(position, 0)
        self.start()
