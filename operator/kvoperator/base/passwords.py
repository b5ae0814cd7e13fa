"""Makes passwords."""

import secrets

__all__ = ["new_password"]


def new_password() -> str:
    """Hex digits, which need no quoting in a shell, a URL or `name:password`."""
    return secrets.token_hex(20)
