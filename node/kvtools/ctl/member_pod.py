"""Keeps the login that a member's pod mounts, which is root's, from going to other clusters.

A KVUser's Secret names its endpoints, and applies only to those.  The files in a member's pod name none.
"""

import os

from kvclient._base.secret import FOLDER_VARIABLE

__all__ = ["leaves_own_cluster"]

_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def leaves_own_cluster(endpoints: list[str]) -> bool:
    """Whether this is a member's pod, and an endpoint is neither this pod nor a name of its cluster."""
    domain = os.environ.get("ETCD_PEER_DOMAIN", "")  # NAME-peers.NAMESPACE.svc
    if not domain.endswith(".svc") or os.environ.get(FOLDER_VARIABLE):
        return False
    peers, _, rest = domain.partition(".")
    suffixes = ("", f".{rest.removesuffix('.svc')}", f".{rest}", f".{rest}.cluster.local")
    services = {name + suffix for name in (peers, peers.removesuffix("-peers")) for suffix in suffixes}
    pod_domains = {peers + suffix for suffix in suffixes}
    own_hosts = {*_LOOPBACK, *services}

    def is_own(endpoint: str) -> bool:
        host = endpoint.split("://", 1)[-1].rpartition(":")[0].strip("[]").removesuffix(".").lower()
        pod, _, pod_domain = host.partition(".")
        return host in own_hosts or (pod.replace("-", "").isalnum() and pod_domain in pod_domains)

    return not all(map(is_own, endpoints))
