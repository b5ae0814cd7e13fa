"""Finds the KVUsers that a change of their cluster concerns, so that the others can rest."""

from contextlib import suppress
from dataclasses import replace

from kvoperator.base.kind import Tools
from kvoperator.clients.feeds import Key, key_of
from kvoperator.clients.kube import CLUSTERS, SERVICES, USERS, Manifest
from kvoperator.errors import KubeError
from kvoperator.model.reading import SpecError
from kvoperator.model.tls import client_ca_secret
from kvoperator.model.users import cluster_namespace, identity_of
from kvoperator.user.cluster import Clusters, UserCluster
from kvoperator.user.quotas import is_rule_set, shown_usage
from kvoperator.user.unlisted import is_unlisted

__all__ = ["Wakeups"]


def _belongs_to(user: Manifest, namespace: str, name: str) -> bool:
    clusters = user["spec"]["clusterRef"]["name"], (user.get("status") or {}).get("cluster")
    return cluster_namespace(user) == namespace and name in clusters


class Wakeups:
    """Remembers, by cluster, what its KVUsers' passes depend on. It makes no request for any one of them."""

    def __init__(self, tools: Tools, clusters: Clusters) -> None:
        self._tools = tools
        self._clusters = clusters
        self._inputs: dict[Key, tuple[object, dict[Key, object]]] = {}

    async def outdated(self, namespace: str, name: str) -> list[Key]:
        """The KVUsers of this cluster whose inputs have changed since the last call."""
        all_users = list(self._tools.cache.everywhere(USERS))
        users = [user for user in all_users if _belongs_to(user, namespace, name)]
        common: object = None
        own: dict[Key, object] = dict.fromkeys(map(key_of, users))
        manifest = await self._tools.cache.get(CLUSTERS, namespace, name)
        if users and manifest is not None and "deletionTimestamp" not in manifest["metadata"]:
            with suppress(SpecError, KubeError):  # the KVUsers' own passes report it
                cluster = await self._clusters.read(manifest)
                common = await self._common_inputs(cluster)
                tenants = (manifest.get("status") or {}).get("tenants") or {}
                own = {key_of(user): self._own_inputs(user, cluster, tenants) for user in users}
        old_common, old_own = self._inputs.pop((namespace, name), (None, {}))
        if users and manifest is not None:
            self._inputs[namespace, name] = common, own
        changed = [key for key in own if common != old_common or own[key] != old_own.get(key)]
        return changed + [key_of(user) for user in all_users if is_unlisted(user, manifest)]

    async def _common_inputs(self, cluster: UserCluster) -> object:
        cache, namespace = self._tools.cache, cluster.namespace
        own_secret = cluster.spec.transport.client.operator_secret
        secrets = (own_secret, client_ca_secret(cluster.name)) if own_secret else ()
        return (
            replace(cluster, ordinals=(), user_quotas={}, spec=replace(cluster.spec, grants=())),
            [await cache.recent_secret(namespace, name) for name in secrets],
            await cache.get(SERVICES, namespace, cluster.name) is None,
        )

    def _own_inputs(self, user: Manifest, cluster: UserCluster, tenants: Manifest) -> object:
        try:
            identity = identity_of(user)
        except SpecError:
            return None
        prefix = tenants.get(identity.tenant, {}).get("prefix")
        return (
            prefix,
            is_rule_set(self._tools, cluster, prefix),
            shown_usage(self._tools, user, cluster, prefix),
            cluster.user_quotas.get(user["metadata"]["uid"]),
            self._tools.known_auth[cluster.key].stamp(identity),
            self._tools.known_auth[cluster.key].narrowings[identity.role],
            self._tools.cache.watches_secrets(user["metadata"]["namespace"]),
        )
