"""Starts one member with arguments, variables and files, and reports what it has read from them.

Texts may contain ``$client``, ``$peer``, ``$metrics`` and ``$spare``, which are free ports on loopback, and
``$folder``. The outcome is "exits", "hangs", or the settings that differ from `_USUAL`. They come from the
line that each server logs at its start, and from its member list.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from string import Template
from typing import Any

import grpc
from kvnode.config.settings import CompactionMode, PeriodicCompaction, parse_auto_compaction
from kvnode.config.values import parse_duration_s
from kvnode.pb import rpc_pb2
from kvtest.ports import free_port
from kvtest.setups import Side
from kvtest.waiting import DEADLINE_S

__all__ = ["BASE", "TOLERANT", "Launch", "arguments_of"]

#: The reason for most known differences.
TOLERANT = "etcd refuses it, but its meaning is clear"

BASE: Mapping[str, str] = {
    "name": "m1",
    "data-dir": "data",
    "listen-client-urls": "http://127.0.0.1:$client",
    "advertise-client-urls": "http://127.0.0.1:$client",
    "listen-peer-urls": "http://127.0.0.1:$peer",
    "initial-advertise-peer-urls": "http://127.0.0.1:$peer",
    "listen-metrics-urls": "http://127.0.0.1:$metrics",
    "initial-cluster": "m1=http://127.0.0.1:$peer",
}

#: Settings that both servers log under the flag's name, with their values if only `BASE` is given.
_SAME: Mapping[str, object] = {
    "data-dir": "data",
    "listen-client-urls": ["http://127.0.0.1:$client"],
    "listen-peer-urls": ["http://127.0.0.1:$peer"],
    "cors": ["*"],
    "host-whitelist": ["*"],
    "snapshot-count": 10_000,
    "snapshot-catchup-entries": 5000,
    "quota-backend-bytes": 2**31,
    "max-request-bytes": 1_572_864,
    "max-concurrent-streams": 2**32 - 1,
    "max-learners": 1,
    "pre-vote": True,
    "force-new-cluster": False,
}
_USUAL: Mapping[str, object] = {
    **_SAME,
    "heartbeat-interval": 100,
    "election-timeout": 1000,
    "corrupt-check-time": 0,
    "token": "etcd-cluster",
    "retention": 0,
    "gates": [],
    "name": "m1",
    "peer URLs": ["http://127.0.0.1:$peer"],
    "client URLs": ["http://127.0.0.1:$client"],
}
_GATES = ("CompactHashCheck", "InitialCorruptCheck", "StopGRPCServiceOnDefrag")


def arguments_of(changes: Mapping[str, str | None] | None = None) -> list[str]:
    """Return `BASE` as arguments. In ``changes``, None removes a flag."""
    return [f"--{name}={value}" for name, value in {**BASE, **(changes or {})}.items() if value is not None]


class Launch:
    """A member with its ports, which can be started several times."""

    def __init__(self, side: Side) -> None:
        self.side = side
        self.member = side.member()
        self.member.flags.clear()
        self.places = {
            "client": self.member.client_url.rpartition(":")[2],
            "peer": self.member.peer_url.rpartition(":")[2],
            "metrics": str(self.member.metrics_port),
            "spare": str(free_port()),
            "folder": str(side.folder),
        }

    def fill(self, text: str) -> str:
        return Template(text).safe_substitute(self.places)

    def write(self, name: str, text: str, save: Callable[[str], bytes] = str.encode) -> None:
        (self.side.folder / name).write_bytes(save(self.fill(text)))

    def run(self, arguments: Sequence[str], variables: Mapping[str, str] | None = None) -> object:
        """Start the member in the scratch folder, and return the outcome. The member keeps running."""
        self.member.kill()
        self.member.log_path.unlink(missing_ok=True)
        assignments = [f"{name}={value}" for name, value in (variables or {}).items()]
        command = ("env", "-C", "$folder", *assignments, *self.side.program.server, *arguments)
        self.member.command = tuple(map(self.fill, command))
        if (state := self.side.start(self.member)) != "serves":
            return state
        text = json.dumps(self._logged() | self._listed())
        for name, place in self.places.items():
            text = re.sub(rf"(?<=:){place}\b" if place.isdigit() else re.escape(place), f"${name}", text)
        read = json.loads(text)
        # Both programs sort URLs, so their order depends on the random ports.
        read |= {key: sorted(urls) for key, urls in read.items() if key.lower().endswith("urls") and urls}
        return {key: value for key, value in read.items() if value != _USUAL.get(key)}

    def _logged(self) -> dict[str, Any]:
        for line in self.member.log_text.splitlines():
            if '"msg":"starting an etcd server"' in line:
                return _of_etcd(json.loads(line))
            if '"msg":"starting kvnode"' in line:
                return _of_kvnode(json.loads(line)["settings"])
        return {"log": "no JSON lines of level info"}

    def _listed(self) -> dict[str, Any]:
        with grpc.insecure_channel(f"127.0.0.1:{self.places['client']}") as channel:
            call = channel.unary_unary("/etcdserverpb.Cluster/MemberList")
            request = rpc_pb2.MemberListRequest(linearizable=True).SerializeToString()
            answer = call(request, timeout=DEADLINE_S, wait_for_ready=True)
        (own,) = rpc_pb2.MemberListResponse.FromString(answer).members
        return {"name": own.name, "peer URLs": list(own.peerURLs), "client URLs": list(own.clientURLs)}


def _of_etcd(line: dict[str, Any]) -> dict[str, Any]:
    read = {name: line[name] for name in _SAME}
    # etcd replaces these after it has logged them.
    for name in ("snapshot-count", "snapshot-catchup-entries", "max-concurrent-streams"):
        read[name] = read[name] or _SAME[name]
    for name in ("cors", "host-whitelist"):
        read[name] = sorted(filter(None, read[name]))
    retention = parse_duration_s(line["auto-compaction-interval"])
    return read | {
        "data-dir": line["data-dir"].removesuffix(".etcd").rstrip("/"),
        "quota-backend-bytes": max(line["quota-backend-bytes"], -1),
        "heartbeat-interval": round(parse_duration_s(line["heartbeat-interval"]) * 1000),
        "election-timeout": round(parse_duration_s(line["election-timeout"]) * 1000),
        "corrupt-check-time": max(parse_duration_s(line["corrupt-check-time-interval"]), 0),
        # It is empty after a restart.
        "token": line["initial-cluster-token"] if not line["member-initialized"] else "etcd-cluster",
        "retention": round(retention * 1e9) if line["auto-compaction-mode"] == "revision" else retention,
        "gates": [gate for gate in _GATES if f"{gate}=true" in line["feature-gates"]],
    }


def _of_kvnode(settings: dict[str, Any]) -> dict[str, Any]:
    same = (*_SAME, "heartbeat-interval", "election-timeout", "corrupt-check-time")
    mode = CompactionMode(settings["auto-compaction-mode"])
    kept = parse_auto_compaction(mode, settings["auto-compaction-retention"])
    return {name: settings[name] for name in same} | {
        "data-dir": settings["data-dir"].removesuffix(".kvnode"),
        "cors": settings["cors"] or ["*"],  # The defaults differ on purpose.
        "quota-backend-bytes": settings["quota-backend-bytes"] or -1,
        "token": settings["initial-cluster-token"],
        "retention": (kept.window_s if isinstance(kept, PeriodicCompaction) else kept.keep_revisions)
        if kept
        else 0,
        "gates": [gate for gate in _GATES if settings["feature-gates"][gate]],
    }
