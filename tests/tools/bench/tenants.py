"""Measures what the tenants of one cluster cost the operator. The arguments are rising numbers of tenants.

As in `clusters.py`, pods and their health are simulated. Three real members keep the users and quotas,
and are reached without TLS.
"""

import asyncio
import os
import re
import sys
import time
from pathlib import Path
from urllib.request import urlopen

from clusters import NAMESPACE, Nodes, Operator, audited_server, cluster, following, requests_in, until
from kvclient.aio import Client
from kvclient.tokens import Credentials
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import CLUSTERS, NAMESPACES, SECRETS, USERS
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.clients.member import MemberClient
from kvtest.operator.apiserver import ApiServer
from kvtest.processes import ClusterProcesses

__all__: list[str] = []

LABELS = {"kv": "demo"}
REST_S = 60
PATIENCE_S = 600


class Teams:
    def __init__(self, kube: KubeClient, endpoints: list[str]) -> None:
        self.kube, self.endpoints = kube, endpoints
        self.cache = Cache(kube, on_change=Nodes(kube).object_changed)
        self.members = MemberClient()
        self.names: list[str] = []
        self.pending: list[str] = []

    async def add(self) -> None:
        name = f"team-{time.monotonic_ns()}"
        await self.kube.create(NAMESPACES, "", {"metadata": {"name": name, "labels": LABELS}})
        user = {"apiVersion": USERS.api_version, "kind": USERS.kind, "metadata": {"name": "web"}}
        await self.kube.create(
            USERS, name, user | {"spec": {"clusterRef": {"name": "demo", "namespace": NAMESPACE}}}
        )
        self.names.append(name)
        self.pending.append(name)

    async def are_ready(self) -> bool:
        while self.pending and "AllGood" in str(await self.cache.get(USERS, self.pending[-1], "web")):
            self.pending.pop()
        return not self.pending

    async def withdraw(self) -> float:
        name = self.names.pop(0)
        async with self.members.accounts(self.endpoints, Credentials("root", "root")) as accounts:

            async def is_gone() -> bool:
                return await accounts.roles_of(f"{name}/web") is None

            assert not await is_gone()
            await self.kube.patch(NAMESPACES, "", name, {"metadata": {"labels": {"kv": None}}})
            return await until("the user is gone", is_gone, PATIENCE_S)

    def logins(self) -> float:
        text = "".join(urlopen(f"{url}/metrics").read().decode() for url in self.endpoints)
        counts = re.findall(r'^grpc_server_handled_total{.*"Authenticate".*} (.*)', text, re.M)
        assert counts
        return sum(map(float, counts))


async def grow_to(count: int, teams: Teams, operator: Operator, audit: Path) -> None:
    begun_s = time.monotonic()
    while len(teams.names) <= count:
        await teams.add()
    waiting = sum("AllGood" not in str(user) for user in teams.cache.everywhere(USERS))
    print(f"{count} tenants\n  a withdrawal while {waiting} wait: {await teams.withdraw():.1f} s")
    await until("all are ready", teams.are_ready, PATIENCE_S)
    print(f"  all are ready after {time.monotonic() - begun_s:.0f} s")
    await asyncio.sleep(20)  # for the timers that the changes have started
    offset, cpu_s = audit.stat().st_size, operator.cpu_s()
    await asyncio.sleep(REST_S)
    requests, cores = requests_in(audit, offset), (operator.cpu_s() - cpu_s) / REST_S
    print(f"  at rest: {cores:.3f} cores, {operator.mebibytes():.0f} MiB")
    print(f"  {requests.total() / REST_S:.1f} requests a second: {dict(requests)}")
    logins = teams.logins()
    await teams.add()
    took_s = await until("one more is ready", teams.are_ready, PATIENCE_S)
    await asyncio.sleep(15)  # for logins that it may cause later
    print(f"  one more: {took_s:.1f} s, {teams.logins() - logins:.0f} logins")
    print(f"  a withdrawal: {await teams.withdraw():.1f} s; load average: {os.getloadavg()[1]:.1f}")


async def measure(server: ApiServer, audit: Path, endpoints: list[str]) -> None:
    os.environ.update(KUBECONFIG=str(server.kubeconfig()), KVOPERATOR_WATCH_SECRETS="true")
    kube = KubeClient(await log_in())
    kube._client.user_agent = kube._watching_client.user_agent = "teams"
    async with Client(endpoints) as client:
        cluster_id = (await client.auth.status()).header.cluster_id
    teams, manifest, log = Teams(kube, endpoints), cluster("demo"), audit.with_name("operator.log")
    grant = {"namespaceSelector": {"matchLabels": LABELS}, "quota": {"maxBytes": "1Mi"}}
    manifest["spec"] |= {"tls": {"managed": True}, "auth": {"managed": True}, "grants": [grant]}
    root = {"metadata": {"name": "demo-root"}, "stringData": {"username": "root", "password": "root"}}
    operator = Operator(server, log, str(cluster_id), *endpoints)
    try:
        async with following(teams.cache):
            await kube.create(SECRETS, NAMESPACE, root)
            await kube.create(CLUSTERS, NAMESPACE, manifest)
            await teams.add()
            await until("the first is ready", teams.are_ready, 90)
            for count in sys.argv[1:]:
                await grow_to(int(count), teams, operator, audit)
    finally:
        print(*re.findall(r'.*"level": ?"(?:warn|error).*', log.read_text())[-5:], sep="\n")
        operator.process.terminate()
        operator.process.wait(timeout=30)
        await kube.close()


if __name__ == "__main__":
    with audited_server() as (api, audit_log), ClusterProcesses(audit_log.parent, 3) as members:
        asyncio.run(measure(api, audit_log, list(members.endpoints)))
