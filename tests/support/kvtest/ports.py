"""Free TCP ports on 127.0.0.1 that stay reserved until this process ends."""

from kvtools.local.ports import free_port

__all__ = ["free_port", "free_ports"]


def free_ports(count: int) -> list[int]:
    """Return ``count`` different free ports."""
    return [free_port() for _ in range(count)]
