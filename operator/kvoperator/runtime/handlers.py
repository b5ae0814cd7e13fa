"""The kopf handlers. Each event of a KVCluster, KVSnapshot or KVUser reaches the operator through them.

A handler stores the object in the cache. That triggers a reconcile, except for the operator's status writes.

The handlers make no decisions. kopf's daemons and deletion handlers aren't used, because they put a finalizer
on every KVCluster. Without an operator, nobody could then delete one.
"""

from contextlib import AsyncExitStack
from typing import Any

import kopf

from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import ResourceType
from kvoperator.clients.login import Configuration, authorized_session
from kvoperator.model.names import GROUP
from kvoperator.runtime.kopf_intake import AdmittedResponse

__all__ = ["configure", "make_registry"]


def configure(settings: kopf.OperatorSettings) -> None:
    """Configure kopf."""
    # kopf removes its finalizer from every object that has no deletion handler or daemon. Give it an unused
    # name, so that it never removes the finalizer that the operator manages itself.
    settings.persistence.finalizer = f"{GROUP}/unused"
    # By default, kopf kills the process ten minutes after kopf has failed, even if it was restarted since.
    settings.process.ultimate_exiting_timeout = None
    settings.peering.standalone = True
    # The operator posts its own Events. kopf would also post its log lines as Events.
    settings.posting.enabled = False
    # The types and namespaces are known. Scanning for others would need more rights.
    settings.scanning.disabled = True
    # Renew watches regularly: a silent one may be dead.
    settings.watching.server_timeout = 300
    settings.networking.request_timeout = 30
    # The default pauses grow to many seconds, in which changes would go unnoticed.
    settings.networking.error_backoffs = (1, 2, 2)
    settings.execution.default_backoff = 10


def make_registry(
    cache: Cache, configuration: Configuration, sessions: AsyncExitStack
) -> kopf.OperatorRegistry:
    """Return the handlers, which feed ``cache``. ``sessions`` closes what a cancelled kopf leaves open."""
    registry = kopf.OperatorRegistry()

    @kopf.on.startup(registry=registry)
    async def start(settings: kopf.OperatorSettings, **_: Any) -> None:
        configure(settings)

    @kopf.on.login(registry=registry)
    async def login(**_: Any) -> kopf.AiohttpSession:
        session = await sessions.enter_async_context(authorized_session(configuration, AdmittedResponse))
        return kopf.AiohttpSession(server=configuration.host, aiohttp_session=session)

    for resource in {resource for resource, _ in cache.handled}:
        _handle_events(registry, cache, resource)
    return registry


def _handle_events(registry: kopf.OperatorRegistry, cache: Cache, resource: ResourceType) -> None:
    group, _, version = resource.api_version.rpartition("/")

    @kopf.on.event(group, version, resource.plural, id=resource.plural, registry=registry)
    async def changed(event: kopf.RawEvent, namespace: str | None, **_: Any) -> None:
        feed = cache.handled.get((resource, None)) or cache.handled[resource, namespace]
        feed.handle(dict(event["object"]), is_deleted=event["type"] == "DELETED")
