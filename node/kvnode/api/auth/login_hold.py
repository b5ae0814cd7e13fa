"""Keeps clients without a certificate out of a cluster whose authentication is not on yet.

The operator's members accept such clients, so that they can log in with a password.  But the operator can
turn authentication on only once a new cluster serves, or a standby is promoted.  Until then, anybody who
reaches a pod would be root.
"""

from typing import Final

from kvnode.status import KvError, StatusCode

__all__ = ["AWAITS_LOGIN_VARIABLE", "LoginAwaitedError"]

AWAITS_LOGIN_VARIABLE: Final = "KVNODE_AWAITS_LOGIN"


class LoginAwaitedError(KvError):
    """The request had no effect, and may be retried."""

    code = StatusCode.UNAVAILABLE
    prefix = ""  # etcd has no such message
    text = "until the operator has turned authentication on, only clients with a certificate are served"
