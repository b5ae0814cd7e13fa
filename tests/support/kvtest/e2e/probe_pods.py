"""Runs `kvtest.compat.probes` in pods, with clients on every member of a cluster."""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from kvtest.compat.probes import Event, events_in, longest_gap_s, working_clients
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, eventually
from kvtest.e2e.pods import restricted_pod

_PAUSE_MS = 400
_ON_VICTIM = 4
_WAIT_S = 240
_READ_BACK = """
import sys
from kvclient.sync import Client
with Client.from_env(prefix=True, timeout_s=60) as kv:
    for pair in kv.get_prefix(sys.argv[1]):
        print(pair.key, pair.version)
"""


class ProbePods:
    """A sender and a watcher for each language. Most of their clients use the member ``victim``."""

    def __init__(self, cluster: Cluster, victim: str, commands: Mapping[str, list[str]]) -> None:
        self._cluster, self._kubernetes = cluster, cluster.kubernetes
        ids = {one["name"]: str(int(one["id"], 16)) for one in cluster.resource()["status"]["members"]}
        self._members = [ids[name] for name in ids if name != victim] + [ids[victim]] * _ON_VICTIM
        self._prefix = f"probes/{time.time():.0f}/"
        self._commands = {
            f"{language}-{mode}": [
                *command,
                mode,
                f"{self._prefix}{language}/",
                str(_PAUSE_MS),
                *self._members,
            ]
            for language, command in commands.items()
            for mode in ("send", "watch")
        }

    @contextmanager
    def running(self, image: str, node: str, user: str = "", folders: Sequence[Path] = ()) -> Iterator[None]:
        """``user`` names a KVUser. All but Python's pods mount the machine's ``folders``."""
        self._kubernetes.apply(*(self._pod(name, image, node, user, folders) for name in self._commands))
        try:
            self.wait_until_all_work()
            yield
        finally:
            for name in self._commands:
                lines = self._kubernetes.kubectl("logs", name).splitlines()
                print(f"--- {name}", *[line[:200] for line in lines if " ok" not in line][-20:], sep="\n")
            self._kubernetes.kubectl("delete", "pods", *self._commands)

    def wait_until_all_work(self) -> None:
        since_s = time.time() + 1
        for name in self._commands:
            eventually(
                f"all clients of {name} work",
                lambda name=name: len(working_clients(self._events(name), since_s)) == len(self._members),
                _WAIT_S,
            )

    def gaps_s(self, since_s: float) -> dict[str, list[float]]:
        """For each pod, the longest gap of each client of the victim."""
        clients = range(len(self._members))[-_ON_VICTIM:]
        events = {name: self._events(name) for name in self._commands}
        return {name: [longest_gap_s(events[name], client, since_s) for client in clients] for name in events}

    def assert_no_harm(self) -> None:
        """No lease is lost, each acknowledged write exists, and none was applied twice."""
        events = [
            (name.removesuffix("-send"), event)
            for name in self._commands
            if name.endswith("-send")
            for event in self._events(name)
        ]
        assert not (lost := [(language, event) for language, event in events if event.kind == "lost"]), lost
        stored = eventually(
            "the keys are read",
            lambda: self._kubernetes.execute("python-send", "python", "-c", _READ_BACK, self._prefix),
            _WAIT_S,
        )
        versions = dict(map(str.split, stored.splitlines()))
        assert set(versions.values()) == {"1"}, "a write was applied twice"
        for language, event in events:
            key = f"{self._prefix}{language}/{event.client}/{event.detail}"
            assert event.kind != "ok" or key in versions, f"{key} is lost"

    def _events(self, name: str) -> list[Event]:
        return events_in(self._kubernetes.kubectl("logs", name))

    def _pod(self, name: str, image: str, node: str, user: str, folders: Sequence[Path]) -> JsonObject:
        pod = restricted_pod(name, image=image, command=self._commands[name], node=node)
        pod["spec"]["restartPolicy"] = "Never"
        (container,) = pod["spec"]["containers"]
        volumes: JsonObject = {"/tmp": {"emptyDir": {}}}
        if user:
            pod["metadata"]["labels"] = {"app": user}
            volumes["/etc/kvcluster/client"] = {"secret": {"secretName": user}}
        else:
            container["env"] = [{"name": "KVCTL_ENDPOINTS", "value": self._cluster.endpoint}]
        if not name.startswith("python"):
            volumes |= {str(folder): {"hostPath": {"path": str(folder)}} for folder in folders}
        pod["spec"]["volumes"] = [{"name": f"v{n}", **source} for n, source in enumerate(volumes.values())]
        container["volumeMounts"] = [
            {"name": f"v{n}", "mountPath": path, "readOnly": path != "/tmp"} for n, path in enumerate(volumes)
        ]
        return pod
