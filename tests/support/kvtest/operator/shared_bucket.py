"""Simulated Kubernetes clusters that apply the same manifests, and so share a folder of archives.

The archives' files are empty, but have their real names. The real agent surveys, scans and restores them,
with the arguments that the operator gives it. Only reading and writing data is simulated.
"""

import argparse
import copy
import io
import json
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, redirect_stderr, redirect_stdout
from dataclasses import dataclass, replace
from itertools import chain, count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from kvnode.pb.history_pb2 import Lineage
from kvoperator.agent.main import add_commands
from kvoperator.agent.scanner import ArchiveScanner
from kvoperator.clients.kube import CLUSTERS, PODS, USERS, Manifest, resource_of
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.restore import RESTORE_CONTAINER
from kvtest.operator.accounts import Accounts
from kvtest.operator.archiver import POD, SimulatedArchiver
from kvtest.operator.restores import RestoringWorld, has_succeeded
from kvtest.operator.surveys import flags_in
from kvtest.operator.world import EPOCH_S, NAME, NAMESPACE
from kvtools.backup.names import Segment, Snapshot
from kvtools.stores import StoreOptions

__all__ = ["Bucket", "BucketWorld", "shared_bucket"]

_DIGEST = "0" * 32
_IDLE_S = 20
_SCAN_S = 30


@dataclass
class Archive:
    segments: int = 0
    revision: int = 0
    written_s: float = 0
    is_encrypted: bool = False
    accounts: Accounts | None = None


class Bucket:
    def __init__(self, folder: Path) -> None:
        self.folder, self.scratch = folder / "bucket", folder / "scratch"
        self.folder.mkdir()
        self.now_s = EPOCH_S
        self.worlds: list[BucketWorld] = []
        self.archives: dict[int, Archive] = {}
        self.origins: dict[int, int] = {}
        """The cluster from which each one was restored."""
        self.first_revisions: dict[int, int] = {}
        self.ids = count(0xC000)
        add_commands(parser := argparse.ArgumentParser())
        self._parser = parser

    def advance(self, seconds: float) -> None:
        self.now_s += seconds
        for world in self.worlds:
            world.now_s = self.now_s

    def sleep(self, seconds: float) -> None:
        """An agent waits, and the archivers go on."""
        for _ in range(int(seconds / 5)):
            self.advance(5)
            for world in self.worlds:
                world.archiver.write(world)

    def write(self, world: "BucketWorld", *, is_encrypted: bool = False) -> None:
        cluster_id, revision, time_ms = world.cluster.id, world.revision, int(1000 * self.now_s)
        archive = self.archives.setdefault(cluster_id, Archive(is_encrypted=is_encrypted))
        age = ".age" * archive.is_encrypted
        if not archive.written_s:
            stem = Snapshot(revision, 1, 0, time_ms).stem(cluster_id)
            names = [f"{stem}.snapshot.zst{age}", f"{stem}-{_DIGEST}.json"]
        elif revision > archive.revision or self.now_s - archive.written_s >= _IDLE_S:
            archive.segments += 1
            stem = Segment(archive.segments, archive.revision, revision, time_ms, 0).stem(cluster_id)
            names = [f"{stem}-{_DIGEST}.zst{age}"]
        else:
            return
        archive.revision, archive.written_s = revision, self.now_s
        archive.accounts = copy.deepcopy(world.accounts)
        for name in names:
            path = self.folder / NAMESPACE / NAME / f"{cluster_id:x}" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()
            os.utime(path, (self.now_s, self.now_s))

    def local(self, text: str) -> str:
        return text.replace("s3://backups", f"file://{self.folder}")

    def run_agent(self, container: Manifest) -> dict:
        """Run the container's command on an empty volume, and return its termination message."""
        shutil.rmtree(self.scratch, ignore_errors=True)
        args = (
            self.local(arg).replace("/var/lib/kvnode", str(self.scratch)).replace("$(POD_NAME)", f"{NAME}-0")
            for arg in container["args"]
        )
        parsed = self._parser.parse_args([container["command"][-1], *args])
        with redirect_stdout(output := io.StringIO()), redirect_stderr(output):
            parsed.run(parsed)
        return json.loads(output.getvalue().splitlines()[-1])

    def restore(self, _archive, plan, staging: Path, **_):
        """Stands in for `restore_directory`."""
        staging.mkdir(parents=True)
        new_id = next(self.ids)
        self.origins[new_id], self.first_revisions[new_id] = (
            plan.history.catalog.cluster_id,
            plan.first_revision,
        )
        restored = SimpleNamespace(cluster_id=new_id, revision=plan.first_revision)
        return SimpleNamespace(time_ms=plan.time_ms), restored


@contextmanager
def shared_bucket(folder: Path) -> Iterator[Bucket]:
    bucket = Bucket(folder)
    clock = SimpleNamespace(time=lambda: bucket.now_s, monotonic=lambda: bucket.now_s)
    replacements = {
        "kvtools.backup.succession.sleep": bucket.sleep,
        "kvtools.backup.succession.time": clock.time,
        "kvoperator.agent.main.time": clock,
        "kvoperator.agent.main.signal": SimpleNamespace(signal=lambda *_: None, SIGTERM=signal.SIGTERM),
        "kvoperator.agent.main.logging": SimpleNamespace(
            basicConfig=lambda **_: None, getLogger=lambda _: SimpleNamespace(setLevel=lambda _: None), INFO=0
        ),
        "kvoperator.agent.restore.restore_directory": bucket.restore,
    }
    with ExitStack() as stack:
        for target, replacement in replacements.items():
            stack.enter_context(patch(target, replacement))
        stack.enter_context(patch.dict(os.environ, KVOPERATOR_TERMINATION_LOG=str(folder / "none")))
        yield bucket


class _Archiver(SimulatedArchiver):
    def __init__(self, bucket: Bucket) -> None:
        super().__init__()
        self._bucket = bucket
        self._scan = None, ArchiverReport()

    def _container(self, world: "BucketWorld") -> Manifest | None:
        """That of a running archiver whose cluster answers."""
        pod = world.kube.find(PODS, NAMESPACE, POD)
        if pod is None or pod["status"]["phase"] != "Running" or not self.is_reachable or not world.cluster:
            return None
        container = pod["spec"]["containers"][0]
        is_own = flags_in(container)["--cluster-id"] == [f"{world.cluster.id:x}"]
        return container if is_own and world.has_quorum() else None

    def write(self, world: "BucketWorld") -> None:
        if container := self._container(world):
            has_key = any(variable["name"].endswith("BACKUP_KEY") for variable in container["env"])
            self._bucket.write(world, is_encrypted=has_key)

    def run(self, world: "BucketWorld") -> None:
        super().run(world)
        self.write(world)

    def survey(self, world: "BucketWorld", container: Manifest) -> dict[str, str]:
        return self._bucket.run_agent(container)

    def report(self, world: "BucketWorld") -> ArchiverReport:
        report = super().report(world)
        if not (report.location and (container := self._container(world))):
            return ArchiverReport()
        occasion = self.starts, world.now_s // _SCAN_S
        if self._scan[0] != occasion:
            flags = flags_in(container)
            target, words = self._bucket.local(flags["--target"][0]), flags["--protection"][0].split()
            scanner = ArchiveScanner(
                None, world.cluster.id, target, StoreOptions(), flags.get("--ignore", ()), words
            )
            self._scan = occasion, scanner._compare_archives(Lineage(), 1)
        fields = ("other_archives", "concurrent", "is_restored", "predecessors", "successors")
        return replace(report, **{name: getattr(self._scan[1], name) for name in fields})


class BucketWorld(RestoringWorld):
    def __init__(self, bucket: Bucket, seed: int, spec: Manifest) -> None:
        super().__init__(seed, replicas=1, spec=None)
        self.change_spec(spec)
        self.bucket, self.archiver, self.now_s = bucket, _Archiver(bucket), bucket.now_s
        self._ids = count(0x100000 * (len(bucket.worlds) + 1))
        bucket.worlds.append(self)

    @property
    def revision(self) -> int:
        return self.bucket.first_revisions.get(self.cluster.id, 0) + self.cluster.committed

    def apply(self, spec: Manifest) -> None:
        """Create the KVCluster from a manifest."""
        self.kube.put(
            CLUSTERS,
            {
                "apiVersion": CLUSTERS.api_version,
                "kind": CLUSTERS.kind,
                "metadata": {"name": NAME, "namespace": NAMESPACE},
                "spec": {"replicas": 1, "storage": {"size": "1Gi"}, **spec},
            },
        )

    def lose_namespace(self, *kept_secrets: str) -> None:
        """Only what Git has comes back: the KVUsers and these Secrets. The caller applies the KVCluster."""
        users = list(self.kube.all(USERS, NAMESPACE))
        for (plural, namespace, name), obj in list(self.kube._objects.items()):
            if namespace == NAMESPACE and not (plural == "secrets" and name in kept_secrets):
                self.kube.remove(resource_of(obj), obj)
        self.cluster, self.accounts = None, Accounts()
        self.disks.clear()
        self.processes.clear()
        for user in users:
            metadata = {"name": user["metadata"]["name"], "namespace": NAMESPACE}
            self.kube.put(
                USERS, {key: user[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": metadata}
            )

    def run_kubelet(self, pod: Manifest) -> None:
        first, claim = next(iter(pod["spec"].get("initContainers") or ()), None), self.claim_of(pod)
        uid = pod["metadata"]["uid"]
        is_empty = (
            claim is not None
            and claim["status"]["phase"] == "Bound"
            and not self.disks[claim["metadata"]["uid"]]
        )
        is_starting = is_empty and self._may_found(pod) and "deletionTimestamp" not in pod["metadata"]
        if not (is_starting and first and first["command"][-1] == "restore"):
            super().run_kubelet(pod)
        elif has_succeeded(pod):
            statuses = pod["status"]["initContainerStatuses"]
            if new_id := int(
                json.loads(statuses[0]["state"]["terminated"]["message"]).get("clusterID", "0"), 16
            ):
                self._ids = chain([next(self._ids), new_id], self._ids)
                self._restore_accounts(new_id, first)
            super().run_kubelet(pod)
            running = self.kube.find(PODS, NAMESPACE, pod["metadata"]["name"])
            self.kube.update(PODS, running, lambda one: one["status"].update(initContainerStatuses=statuses))
        elif self.backoff_until.get(uid, 0) <= self.now_s:
            self._show_result(pod, RESTORE_CONTAINER, result := self.bucket.run_agent(first))
            self.backoff_until[uid] = self.now_s + 10 * ("error" in result)

    def _restore_accounts(self, new_id: int, container: Manifest) -> None:
        self.accounts = copy.deepcopy(self.bucket.archives[self.bucket.origins[new_id]].accounts)
        if any(variable.get("value") == "managed" for variable in container["env"]):
            self.accounts.is_enabled = False  # the operator then gives root its password, as the agent would

    def _prepare(self, pod: Manifest, volume: str, flags: dict[str, str]) -> None:
        if not has_succeeded(pod):
            with self._present_data():
                result = self.bucket.run_agent(pod["spec"]["initContainers"][0])
            self.agent_error, self.agent_code = result.get("error", ""), result.get("code", "")
            if not self.agent_error:
                self._ids = chain([int(result["clusterID"], 16)], self._ids)
        super()._prepare(pod, volume, flags)
        self.agent_error = ""

    @contextmanager
    def _present_data(self) -> Iterator[None]:
        """Stands in for the data directory of a restore in place."""
        header = SimpleNamespace(revision=self.revision)
        state = SimpleNamespace(is_fenced=False, is_following=False, header=header, auth=None, applier=None)
        with (
            patch.multiple(
                "kvoperator.agent.in_place",
                read_identity=lambda _: SimpleNamespace(cluster_id=self.cluster.id),
                final_state=lambda _: nullcontext(state),
                replace_users=lambda *_: None,
            ),
            patch("kvtools.backup.succession.Archives.save", lambda *_: self.bucket.write(self)),
        ):
            yield
