"""Fields that a real API server adds are not drift. Otherwise every pass would apply the objects again."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvoperator.clients.kube import resource_of
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.manifests.metadata import drift
from kvtest.operator.apiserver import ApiServer

pytestmark = pytest.mark.outside

GOLDEN = Path(__file__).parent / "golden"
# No other test uses this namespace: it may start Kubernetes' controllers, which would create pods there.
NAMESPACE = "drift"


@pytest.fixture
async def kube(api_server: ApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KubeClient]:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    client = KubeClient(await log_in())
    yield client
    await client.close()


@pytest.mark.parametrize("path", sorted(GOLDEN.glob("*.yaml")), ids=lambda path: path.stem)
async def test_an_applied_object_has_not_drifted(kube: KubeClient, path: Path) -> None:
    manifest: dict[str, Any] = yaml.safe_load(path.read_text())
    manifest["metadata"] |= {"name": path.stem, "namespace": NAMESPACE}
    applied = await kube.apply(manifest)
    live = await kube.get(resource_of(manifest), NAMESPACE, path.stem)
    assert drift(manifest, live) is None
    again = await kube.apply(manifest)
    assert again["metadata"]["resourceVersion"] == applied["metadata"]["resourceVersion"]
