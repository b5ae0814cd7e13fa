"""The login to the Kubernetes API, with any kubeconfig that kubectl accepts or the pod's service account."""

import logging
import os
import time
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import aiohttp
import yaml
from kubernetes.aio.client import Configuration
from kubernetes.aio.client.rest import RESTClientObject
from kubernetes.aio.config import ConfigException, load_incluster_config, load_kube_config
from kubernetes.aio.config.incluster_config import SERVICE_HOST_ENV_NAME, SERVICE_TOKEN_FILENAME

__all__ = ["Configuration", "LoginError", "authorized_session", "log_in"]

logger = logging.getLogger(__name__)

_RENEWAL_S: Final = 60.0
"""How often to check whether a token has expired, or its file has changed."""

_LOGIN_ERRORS: Final = (
    ConfigException,
    aiohttp.ClientError,
    OSError,
    yaml.YAMLError,
    KeyError,
    TypeError,
    ValueError,
)
"""What the kubernetes package raises for a kubeconfig or a login plugin that doesn't work."""


class LoginError(Exception):
    """There is no usable login to the Kubernetes API."""


async def log_in() -> Configuration:
    """Use the kubeconfigs named in ``KUBECONFIG``, else the pod's service account, else ``~/.kube/config``.

    Raises:
        LoginError: none of them exists, or the first one found can't be used.
    """
    configuration = Configuration()
    # Some Kubernetes distributions create CAs without extensions that Python 3.13 requires.
    configuration.disable_strict_ssl_verification = True
    default = os.path.expanduser("~/.kube/config")
    source = os.environ.get("KUBECONFIG", "")
    try:
        if not source and Path(SERVICE_TOKEN_FILENAME).exists() and os.environ.get(SERVICE_HOST_ENV_NAME):
            source = "the service account"
            load_incluster_config(client_configuration=configuration)
        elif source or Path(default).exists():
            source = source or default
            await _use_kubeconfig(configuration, source)
        else:
            raise LoginError(
                "no login for Kubernetes: there is no KUBECONFIG, service account or ~/.kube/config"
            )
    except _LOGIN_ERRORS as error:
        raise LoginError(f"can't log in to Kubernetes with {source}: {error}") from error
    # Otherwise aiohttp looks for a proxy in the environment for every request, in another thread.
    configuration.client_session_kwargs = {"trust_env": False}
    configuration.proxy = configuration.proxy or _proxy_for(configuration.host)
    return configuration


def _proxy_for(url: str) -> str | None:
    """The proxy that environment variables set for this URL, as for kubectl."""
    address = urlsplit(url)
    proxies = getproxies()
    host = address.hostname or ""
    # Python's own check knows neither address ranges nor wildcards.
    for exempt in map(str.strip, proxies.get("no", "").lower().split(",")):
        with suppress(ValueError):
            if ip_address(host) in ip_network(exempt, strict=False):
                return None
        if exempt.startswith("*") and host.endswith(exempt[1:]):
            return None
    return None if proxy_bypass(address.netloc) else proxies.get(address.scheme)


async def _use_kubeconfig(configuration: Configuration, paths: str) -> None:
    loader = await load_kube_config(paths, client_configuration=configuration, persist_config=False)
    checked_s = time.monotonic()

    async def renew(configuration: Any) -> None:
        nonlocal checked_s
        if time.monotonic() - checked_s > _RENEWAL_S:
            # Set this first, so that other requests use the old token and don't start the plugin again.
            checked_s = time.monotonic()
            try:
                await loader.load_and_set(configuration)
            except _LOGIN_ERRORS as error:
                logger.warning("could not renew the login; using the old one", extra={"error": str(error)})

    configuration.refresh_api_key_hook = renew


def authorized_session(
    configuration: Configuration, response_class: type[aiohttp.ClientResponse] = aiohttp.ClientResponse
) -> aiohttp.ClientSession:
    """Return a session with this login for code that makes its own requests."""

    async def authorize(
        request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        token = await configuration.get_api_key_with_prefix("BearerToken")
        if token:
            request.headers["Authorization"] = token
        request.server_hostname = configuration.tls_server_name
        return await send(request)

    context = RESTClientObject(configuration).ssl_context
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=context, limit=0),
        middlewares=[authorize],
        proxy=configuration.proxy,
        response_class=response_class,
    )
