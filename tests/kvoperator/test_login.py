"""Every way to log in to the Kubernetes API."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from kubernetes.aio.config import incluster_config
from kvoperator.clients import login
from kvoperator.clients.kube import CLUSTERS
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import LoginError, authorized_session, log_in
from kvoperator.errors import KubeUnavailableError
from kvtest.ports import free_port


def plugin(token_file: Path) -> dict[str, Any]:
    """A login plugin like those of cloud providers. Its token has always expired."""
    program = (
        "import json, pathlib, sys; print(json.dumps({'apiVersion': 'client.authentication.k8s.io/v1', "
        "'kind': 'ExecCredential', 'status': {'expirationTimestamp': '2020-01-01T00:00:00Z', "
        "'token': pathlib.Path(sys.argv[1]).read_text()}}))"
    )
    return {
        "exec": {
            "apiVersion": "client.authentication.k8s.io/v1",
            "command": sys.executable,
            "args": ["-c", program, str(token_file)],
        }
    }


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    file = tmp_path / "token"
    file.write_text("first")
    return file


def kubeconfig(directory: Path, user: dict[str, Any], server: str = "http://127.0.0.1:1") -> Path:
    path = directory / "kubeconfig"
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": server}}],
        "users": [{"name": "test", "user": user}],
    }
    path.write_text(json.dumps(config))
    return path


@pytest.mark.parametrize("kind", ["token", "file", "plugin"])
async def test_requests_carry_the_current_token(
    kind: str, token_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[str | None] = []

    async def answer(request: web.Request) -> web.Response:
        seen.append(request.headers.get("Authorization"))
        return web.json_response({"metadata": {}})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()

    users = {"token": {"token": "first"}, "file": {"tokenFile": "token"}, "plugin": plugin(token_file)}
    url = f"http://127.0.0.1:{port}"
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path, users[kind], url)))
    monkeypatch.setattr(login, "_RENEWAL_S", -1.0)
    configuration = await log_in()
    kube, session = KubeClient(configuration), authorized_session(configuration)
    await kube.get(CLUSTERS, "default", "demo")
    token_file.write_text("second")
    await kube.get(CLUSTERS, "default", "demo")
    async with session.get(url):
        pass
    await session.close()
    await kube.close()
    await runner.cleanup()
    later = "Bearer first" if kind == "token" else "Bearer second"
    assert seen == ["Bearer first", later, later]


async def test_a_resource_type_that_is_not_served_yet_is_not_a_missing_object(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the operator would take every KVCluster for deleted while the API server starts."""
    runner = web.AppRunner(web.Application())
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path, {}, f"http://127.0.0.1:{port}")))
    kube = KubeClient(await log_in())
    with pytest.raises(KubeUnavailableError, match="404"):
        await kube.get(CLUSTERS, "default", "demo")
    await kube.close()
    await runner.cleanup()


@pytest.mark.parametrize(
    ("exempt", "proxy"),
    [
        *((one, "http://proxy:3128") for one in ("", "10.0.0.0/8,fd00::/8", "127.0.0.0/99,,*.svc")),
        *((one, None) for one in ("127.0.0.1", ".svc, 127.0.0.0/8", "127.0.0.9/24", ".svc,*")),
    ],
)
async def test_the_environment_may_name_a_proxy(
    exempt: str, proxy: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path, {})))
    monkeypatch.setenv("http_proxy", "http://proxy:3128")
    monkeypatch.setenv("no_proxy", exempt)
    assert (await log_in()).proxy == proxy


@pytest.mark.parametrize("text", [None, "", "{}", "nonsense: ["])
async def test_an_unusable_kubeconfig_is_named(
    text: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "config"
    if text is not None:
        path.write_text(text)
    monkeypatch.setenv("KUBECONFIG", str(path))
    with pytest.raises(LoginError, match=f"can't log in to Kubernetes with {path}: "):
        await log_in()


async def test_a_pod_uses_its_service_account(
    token_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = tmp_path / "ca.crt"
    authority.write_text("an authority")
    for module in (login, incluster_config):
        monkeypatch.setattr(module, "SERVICE_TOKEN_FILENAME", str(token_file))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(authority))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "fd00::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    configuration = await log_in()
    assert configuration.host == "https://[fd00::1]:443"
    assert await configuration.get_api_key_with_prefix("BearerToken") == "bearer first"
