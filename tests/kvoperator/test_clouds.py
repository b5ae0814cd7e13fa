"""What clouds do differently: proxies and meshes."""

import asyncio
import os
import sys

import pytest
from kvoperator.manifests.agent import storage_of
from kvoperator.manifests.archiver import Archiver
from kvtest.buckets import use_dummy_credentials
from kvtest.operator.archiver import BACKUP
from kvtest.operator.specs import settled_spec
from kvtest.ports import free_port
from kvtest.waiting import DEADLINE_S


def test_the_archivers_policy_admits_the_tunnels_and_probes_of_meshes():
    spec = settled_spec({"backup": BACKUP})
    names = {"cluster": "demo", "namespace": "apps", "uid": "uid", "image": "operator"}
    policy = Archiver(**names, cluster_id=1, spec=spec, backup=spec.backup).network_policy("system")
    report, *others = (
        (one["from"], [port["port"] for port in one["ports"]]) for one in policy["spec"]["ingress"]
    )
    assert others == [(report[0], [15008, 4143]), ([{"ipBlock": {"cidr": "169.254.7.127/32"}}], [2382])]


@pytest.mark.slow
async def test_a_bucket_is_reached_through_the_proxy_in_its_secret(monkeypatch):
    use_dummy_credentials(monkeypatch)
    requests, store = asyncio.Queue(), f"127.0.0.1:{free_port()}"

    async def serve(reader, writer):
        requests.put_nowait((await reader.read(4096)).decode())
        writer.close()

    bucket = {
        "bucket": "backups",
        "endpoint": f"https://{store}",
        "region": "here",
        "proxySecretName": "proxy",
    }
    target = settled_spec({"backup": {**BACKUP, "target": {"s3": bucket}}}).backup.target
    storage = storage_of(target, is_read_only=False)
    async with await asyncio.start_server(serve, "127.0.0.1", port := free_port()):
        secrets = {("proxy", "HTTPS_PROXY"): f"http://127.0.0.1:{port}"}
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        for one in storage.env:
            source = one["valueFrom"]["secretKeyRef"]
            if not source.get("optional"):
                env[one["name"]] = secrets[source["name"], source["key"]]
        command = ["backup", "list", storage.location, f"--store-endpoint={bucket['endpoint']}"]
        kvctl = os.path.join(os.path.dirname(sys.executable), "kvctl")
        process = await asyncio.create_subprocess_exec(kvctl, *command, env=env)
        try:
            assert (await asyncio.wait_for(requests.get(), DEADLINE_S)).startswith(f"CONNECT {store} ")
        finally:
            process.kill()
            await process.wait()
