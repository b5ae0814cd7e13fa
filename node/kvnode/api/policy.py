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

    #: By what it has applied so far.  Commands on keys notice an outdated caller when they are applied.
    LOCAL = auto()
    #: The member first catches up, to see whether the token is revoked.  For methods that change the cluster
    #: or read its users: they check the current roles, but not the token's age.
    CONFIRMED = auto()
    #: Like CONFIRMED, but also for callers with a certificate, to see whether they are still root.  For
    #: changes whose log entries name no caller.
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
