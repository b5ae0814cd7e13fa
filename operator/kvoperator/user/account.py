"""Reaches one KVUser's account in its cluster, and remembers between passes what was checked there."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import SERVICES
from kvoperator.model.auth import AuthChange, AuthStatus
from kvoperator.model.conditions import Reason
from kvoperator.user.cluster import UserCluster
from kvoperator.user.secret import SecretNotes
from kvoperator.user.spec import UserSpec
from kvoperator.user.status import BlockedError

__all__ = ["Checked", "UserState", "apply_changes", "auth_status"]

logger = logging.getLogger(__name__)

_STATUS_AGE_S: Final = 10.0
"""The KVUsers of a cluster share its auth status for this long, unless they have something to change."""


@dataclass(frozen=True, slots=True)
class Checked:
    """An account as its last check left it. While that is what is wanted, it needs no costly login."""

    stamp: object = None
    """See `KnownAuth.stamp`."""
    spec: UserSpec | None = None
    certificate_user: str = ""
    login: tuple[str, str, SecretNotes] | None = None
    """The Secret's user, the digest of its password, and the state of its rotation."""


@dataclass(slots=True)
class UserState:
    uid: str
    checked: Checked = field(default_factory=Checked)
    new_password: str = field(default="", repr=False)
    """Kept until the Secret has it, so that a pass which fails halfway is continued and not begun again."""
    renewed_s: float = 0.0
    """When the certificate was last checked for renewal while the cluster's users couldn't be changed."""
    pods_listed_s: float = 0.0
    """When the pods that use the Secret were last listed."""


async def auth_status(tools: Tools, cluster: UserCluster, session: AccountsApi | None = None) -> AuthStatus:
    """A recent status, or with a ``session`` the present one. Raises BlockedError if users must wait."""
    if await tools.cache.get(SERVICES, cluster.namespace, cluster.name) is None:
        raise BlockedError(Reason.CLUSTER_NOT_READY, f"KVCluster {cluster.name} has no Service yet")
    known, now_s = tools.known_auth[cluster.key], tools.clock()
    if session is not None:
        status = await known.read_status(session, now_s)
    elif known.status and known.status.is_enabled and abs(now_s - known.read_s) < _STATUS_AGE_S:
        status = known.status
    else:
        async with await cluster.accounts(tools, logs_in=False) as accounts:
            status = await known.read_status(accounts, now_s)
    if status.cluster_id != cluster.cluster_id:
        message = f"another cluster answers at the addresses of KVCluster {cluster.name}"
        raise BlockedError(Reason.CLUSTER_NOT_READY, message)
    # A KVUser from another namespace must be confined to its granted prefix. With authentication off, the
    # members check no permissions, so its client certificate would give it access to all keys.
    if cluster.grant is not None and not status.is_enabled:
        message = (
            f"ask the owner of KVCluster {cluster.namespace}/{cluster.name} to set its spec.auth.managed"
        )
        raise BlockedError(Reason.AUTHENTICATION_OFF, message)
    return status


async def apply_changes(
    tools: Tools, cluster: UserCluster, accounts: AccountsApi, user: str, changes: Sequence[AuthChange]
) -> None:
    if changes:
        await tools.guard.confirm()
    for change in changes:
        logger.info("acting", extra={"user": f"{cluster.namespace}/{user}", "action": repr(change)})
        await tools.known_auth[cluster.key].change(accounts, change)
        tools.metrics.actions.labels(type(change).__name__, "done").inc()
