"""Makes passwords, and writes the Secrets that hold them."""

import secrets

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import SECRETS, Manifest

__all__ = ["new_password", "write_secret"]


def new_password() -> str:
    """Hex digits, which need no quoting in a shell, a URL or `name:password`."""
    return secrets.token_hex(20)


async def write_secret(tools: Tools, secret: Manifest) -> Manifest:
    """Create or replace a Secret. Raises KubeConflictError if somebody has written it since it was read."""
    namespace = secret["metadata"]["namespace"]
    try:
        if "resourceVersion" in secret["metadata"]:
            return await tools.kube.replace(SECRETS, secret)
        return await tools.kube.create(SECRETS, namespace, secret)
    finally:
        tools.cache.forget_secrets(namespace)
