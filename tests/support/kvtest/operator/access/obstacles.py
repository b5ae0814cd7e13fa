"""What may stand in the operator's way, and for which of it the documents let a withdrawal wait."""

import random
from dataclasses import dataclass
from enum import Enum
from typing import Final

from kvoperator.errors import KubeRefusedError, KubeUnavailableError, MemberError, MemberRefusedError

__all__ = ["Obstacle", "Wait", "random_obstacle"]


class Wait(Enum):
    """Rows of the table in docs/reference/access.md, by their first cells."""

    PAUSED = "The cluster is paused"
    INVALID = "`auth`, `tls`, `grants` or `follow` is invalid"
    MEMBERS = "The members fail the operator's calls"
    CLUSTER = "The operator can't read the cluster's own objects or Secrets"
    KVUSERS = "The operator can't list a namespace's KVUsers"
    LABELS = "The operator can't read a namespace's labels"
    SECRET = "A KVUser was created again, and its Secret can't be read"
    SILENCE = "A watch on Kubernetes is silent"


@dataclass(frozen=True, slots=True)
class Obstacle:
    name: str
    """A call that fails, or a state."""
    wait: Wait | None = None
    error: Exception | None = None
    is_answer_lost: bool = False
    """The call takes effect before it fails."""


_API_CALLS: Final = {
    "patchstatus kvclusters": None,
    "patchstatus kvusers": None,
    "patch kvclusters": None,
    "patch pods": None,
    "apply services": None,
    "apply statefulsets": None,
    "create secrets": None,
    "replace secrets": None,
    "create events": None,
    "list events": None,
    "list pods": None,
    "get kvusers": None,
    "get secret vault": None,
    "get secret web": Wait.SECRET,
    "get namespaces": Wait.LABELS,
    "list kvusers": Wait.KVUSERS,
    "get kvclusters": Wait.CLUSTER,
    "get secrets": Wait.CLUSTER,
    "get poddisruptionbudgets": Wait.CLUSTER,
}
_MEMBER_CALLS: Final = {
    **dict.fromkeys(("accepts", "quotas", "set_quota", "AddRole", "AddUser", "GrantRole", "SetPassword")),
    **dict.fromkeys(("status", "roles", "roles_of", "permissions_of"), Wait.MEMBERS),
    **dict.fromkeys(("GrantPermission", "RevokePermission", "DeleteUser", "DeleteRole"), Wait.MEMBERS),
}
_STATES: Final = (
    Obstacle("paused", Wait.PAUSED),
    Obstacle("invalid grants", Wait.INVALID),
    *2 * (Obstacle("invalid spec"), Obstacle("hibernated"), Obstacle("invalid KVUsers")),
    *(Obstacle(f"watch {kind}", Wait.SILENCE) for kind in ("namespaces", "kvusers", "kvclusters")),
    Obstacle("GrantPermission", None, MemberRefusedError("not enough memory")),
    Obstacle("GrantPermission", Wait.MEMBERS, MemberError("timeout")),
    Obstacle("patchstatus kvclusters", None, KubeRefusedError("a webhook refuses", code=400)),
)


def random_obstacle(chance: random.Random) -> Obstacle:
    match chance.choice(["api", "api", "member", "state", "state"]):
        case "api":
            code = chance.choice([0, 403, 429, 500])
            error = (KubeRefusedError if code == 403 else KubeUnavailableError)(f"code {code}", code=code)
            name, wait = chance.choice(list(_API_CALLS.items()))
            return Obstacle(name, wait, error, code == 0 and not name.startswith(("get", "list")))
        case "member":
            name, wait = chance.choice(list(_MEMBER_CALLS.items()))
            return Obstacle(name, wait, MemberError("timeout"), chance.random() < 0.3)
    return chance.choice(_STATES)
