"""What each RPC must declare beside its handler: who may call it, and what the audit log shows.

There are no defaults, so a new RPC can't leave one of these out.
"""

from enum import Enum, auto
from typing import NamedTuple

from google.protobuf.descriptor import MethodDescriptor

from kvnode.api.port import Method
from kvnode.descriptors import POOL

__all__ = ["Access", "Policy", "Rpc", "Token", "descriptor_of"]


class Access(Enum):
    """Who may call a method while auth is on."""

    ANYBODY = auto()
    #: The handler, or its command, checks the caller's permissions, usually on keys.
    BY_KEYS = auto()
    ANY_USER = auto()
    ROOT = auto()


class Token(Enum):
    """How a member that may lag checks the credentials of a unary call."""

    #: The member checks against its local state, which may be stale.  That is safe for writes to keys,
    #: because their caller is checked again when they are applied.
    LOCAL = auto()
    #: The member first catches up with the log, to see whether the token has been revoked.  Methods that
    #: change the cluster or read its users need this: they check the user's current roles, but would not
    #: notice an outdated token.
    CONFIRMED = auto()
    #: Like CONFIRMED, but the member also catches up for a caller with a certificate, who may have lost the
    #: root role, and while auth is off, because it may have been turned on.  This is for changes whose log
    #: entries name no caller, and so can't be checked when they are applied.
    CONFIRMED_WITH_ROLES = auto()


class Policy(NamedTuple):
    access: Access
    token: Token
    #: The space-separated names of the request fields, at any depth, that the audit log shows.  Never name a
    #: field that holds a value or a secret.  None means that the method isn't audited.
    audit: str | None


class Rpc(NamedTuple):
    """A method with its policy.  ``Gate.unary`` and ``Streams.rpc`` make one, and enforce its access."""

    method: Method
    policy: Policy


def descriptor_of(path: str) -> MethodDescriptor:
    """Look up a method such as ``/etcdserverpb.KV/Put``, whose messages must be imported."""
    found: MethodDescriptor = POOL.FindMethodByName(path[1:].replace("/", "."))
    return found
