"""Measures one operator that runs many clusters: its memory, CPU time, requests, and how long changes take.

The API server and the operator are real. This script plays the StatefulSet controller and the kubelets. The
members exist only in the operator's process, where they are always healthy.
"""

import argparse
import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import yaml
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import CLAIMS, CLUSTERS, LEASES, PODS, STATEFUL_SETS, Manifest, ResourceType
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.errors import KubeError
from kvoperator.model import names
from kvtest.operator.apiserver import ApiServer, running_api_server
from kvtest.operator.specs import OPEN
from kvtest.ports import free_port

__all__ = ["NAMESPACE", "Nodes", "Operator", "audited_server", "cluster", "following", "requests_in", "until"]

ROOT: Final = Path(__file__).parents[3]
NAMESPACE: Final = "default"
POLICY: Final = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["RequestReceived"],
    "rules": [{"level": "Metadata"}],
}


class Nodes:
    """Creates a running pod and a volume claim for each replica of a StatefulSet."""

    def __init__(self, kube: KubeClient) -> None:
        self._kube = kube
        self._made: set[str] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._slots = asyncio.Semaphore(8)

    def object_changed(self, resource: ResourceType, obj: Manifest) -> None:
        if resource is STATEFUL_SETS:
            for ordinal in range(obj["spec"]["replicas"]):
                name = names.pod_name(obj["metadata"]["name"], ordinal)
                if name not in self._made:
                    self._made.add(name)
                    task = asyncio.create_task(self._start(obj, ordinal))
                    self._tasks.add(task)
                    task.add_done_callback(self._tasks.discard)

    async def _start(self, workload: Manifest, ordinal: int) -> None:
        spec, cluster = workload["spec"], workload["metadata"]["name"]
        name, template = names.pod_name(cluster, ordinal), spec["template"]
        (claim,) = spec["volumeClaimTemplates"]
        claim = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": names.claim_name(cluster, ordinal), "labels": claim["metadata"]["labels"]},
            "spec": claim["spec"],
        }
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, **template["metadata"]},
            "spec": {
                "containers": [{"name": names.CONTAINER, "image": "none"}],
                "automountServiceAccountToken": False,
            },
        }
        status = {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [
                {
                    "name": names.CONTAINER,
                    "ready": True,
                    "restartCount": 0,
                    "image": "none",
                    "imageID": "none",
                    "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}},
                }
            ],
        }
        async with self._slots:
            await self._kube.create(CLAIMS, NAMESPACE, claim)
            bound = {"status": {"phase": "Bound"}}
            await self._kube.patch(CLAIMS, NAMESPACE, claim["metadata"]["name"], bound, subresource="status")
            await self._kube.create(PODS, NAMESPACE, pod)
            await self._kube.patch(PODS, NAMESPACE, name, {"status": status}, subresource="status")


def cluster(name: str) -> Manifest:
    return {
        "apiVersion": CLUSTERS.api_version,
        "kind": CLUSTERS.kind,
        "metadata": {"name": name},
        "spec": OPEN | {"replicas": 3, "storage": {"size": "1Gi"}},  # the simulated members have no users
    }


class Operator:
    """The operator as a child process."""

    def __init__(self, server: ApiServer, log: Path, *arguments: str) -> None:
        env = {
            **os.environ,
            "KUBECONFIG": str(server.kubeconfig()),
            "KVOPERATOR_NODE_IMAGE": "node:1",
            "KVOPERATOR_AGENT_IMAGE": "operator:1",
            "KVOPERATOR_HTTP_PORT": str(free_port()),
            "POD_NAMESPACE": NAMESPACE,
            "POD_NAME": "kvoperator-1",
        }
        with log.open("wb") as output:
            command = [sys.executable, Path(__file__).with_name("operator_without_members.py"), *arguments]
            self.process = subprocess.Popen(command, env=env, stdout=output, stderr=output)

    def mebibytes(self) -> float:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 2**20

    def cpu_s(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def requests_in(audit: Path, offset: int) -> Counter[str]:
    """Count the requests of the operator in the audit log of the API server, by verb and resource."""
    found: Counter[str] = Counter()
    seen = set()
    with audit.open() as lines:
        lines.seek(offset)
        for line in lines:
            event = json.loads(line)
            if event["userAgent"].startswith(("kvoperator", "kopf")) and event["auditID"] not in seen:
                seen.add(event["auditID"])
                found[f"{event['verb']} {event.get('objectRef', {}).get('resource')}"] += 1
    return found


@contextlib.asynccontextmanager
async def following(cache: Cache) -> AsyncIterator[None]:
    task = asyncio.create_task(cache.run())
    await cache.wait_until_filled()
    yield
    task.cancel()


async def until(what: str, holds: Callable[[], Awaitable[bool]], timeout_s: float) -> float:
    """Wait until the condition is true and return how long it took."""
    begin_s = time.monotonic()
    while not await holds():
        if time.monotonic() - begin_s > timeout_s:
            raise TimeoutError(f"not within {timeout_s:.0f} s: {what}")
        await asyncio.sleep(0.02)
    return time.monotonic() - begin_s


async def measure(server: ApiServer, audit: Path, directory: Path, options: argparse.Namespace) -> None:
    os.environ["KUBECONFIG"] = str(server.kubeconfig())
    kube = KubeClient(await log_in())
    kube._client.user_agent = kube._watching_client.user_agent = "nodes"
    nodes = Nodes(kube)
    cache = Cache(kube, on_change=nodes.object_changed)
    chosen = [f"demo{n}" for n in range(options.clusters)]

    async def are_ready(wanted: Sequence[str], generation: int) -> bool:
        for name in wanted:
            live = await cache.get(CLUSTERS, NAMESPACE, name) or {}
            conditions = (live.get("status") or {}).get("conditions") or ()
            ready: Any = next((one for one in conditions if one["type"] == "Ready"), {})
            if ready.get("status") != "True" or ready.get("observedGeneration", 0) < generation:
                return False
        return True

    async def is_leading() -> bool:
        return await kube.get(LEASES, NAMESPACE, "kvoperator") is not None

    async def change(name: str, replicas: int) -> None:
        await kube.patch(CLUSTERS, NAMESPACE, name, {"spec": {"replicas": replicas}})

    operator = Operator(server, directory / "operator.log")
    try:
        async with following(cache):
            await until("the operator leads", is_leading, options.patience)
            print(f"operator alone: {operator.mebibytes():.0f} MiB", flush=True)
            offset = audit.stat().st_size
            for name in chosen:
                await kube.create(CLUSTERS, NAMESPACE, cluster(name))
            took_s = await until("all are ready", lambda: are_ready(chosen, 1), options.patience)
            show = f"{len(chosen)} clusters created: {took_s:.0f} s"
            print(f"{show}, {operator.cpu_s():.0f} s of CPU, {operator.mebibytes():.0f} MiB", flush=True)
            made = requests_in(audit, offset)
            print(f"  requests for each: {made.total() / len(chosen):.0f}, in all {dict(made.most_common())}")
            one = chosen[len(chosen) // 2]
            await change(one, 5)
            took_s = await until("one is changed", lambda: are_ready([one], 2), options.patience)
            print(f"one cluster scaled from 3 to 5: {took_s:.1f} s", flush=True)
            if options.idle:
                # Wait for the timers that the changes have started.
                await asyncio.sleep(20)
                offset, cpu_s = audit.stat().st_size, operator.cpu_s()
                await asyncio.sleep(options.idle)
                share = 100 * (operator.cpu_s() - cpu_s) / options.idle
                print(f"idle for {options.idle} s: {share:.1f} % of a core, {operator.mebibytes():.0f} MiB")
                print(f"  requests: {dict(requests_in(audit, offset))}", flush=True)
            if options.all:
                for name in chosen:
                    await change(name, 5)
                took_s = await until("all are changed", lambda: are_ready(chosen, 2), options.patience)
                print(f"all scaled from 3 to 5: {took_s:.0f} s, {operator.mebibytes():.0f} MiB", flush=True)
    except (KubeError, TimeoutError):
        print((directory / "operator.log").read_text()[-3000:])
        raise
    finally:
        operator.process.terminate()
        operator.process.wait(timeout=30)
        await kube.close()


@contextlib.contextmanager
def audited_server() -> Iterator[tuple[ApiServer, Path]]:
    """An API server with the CRDs, and its audit log, which is in a temporary folder."""
    with tempfile.TemporaryDirectory() as name:
        policy, audit = Path(name, "policy"), Path(name, "audit")
        policy.write_text(json.dumps(POLICY))
        flags = [f"--audit-policy-file={policy}", f"--audit-log-path={audit}"]
        with running_api_server(flags=flags) as server:
            for path in sorted((ROOT / "crds").glob("*.yaml")):
                crd = yaml.safe_load(path.read_text())
                server.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
            yield server, audit


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=300)
    parser.add_argument("--idle", type=int, default=60, help="seconds to measure the idle operator; 0: don't")
    parser.add_argument("--all", action="store_true", help="also change all clusters at once")
    parser.add_argument("--patience", type=float, default=1800.0, help="time limit of each step in seconds")
    options = parser.parse_args()
    with audited_server() as (server, audit):
        asyncio.run(measure(server, audit, audit.parent, options))
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
