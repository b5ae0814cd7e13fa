"""Takes away the access that a blocked KVUser no longer asks for.

This gives nothing, so it needs neither the grant, nor the Secret, nor all of the cluster's spec.
"""

import logging

from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import CLUSTERS, Manifest
from kvoperator.cluster.lanes.users.plan import plan_removal
from kvoperator.errors import KubeError, MemberError, MemberRefusedError
from kvoperator.model.auth import Permissions
from kvoperator.model.reading import SpecError
from kvoperator.model.spec import with_access_fields
from kvoperator.model.users import Identity, cluster_namespace
from kvoperator.user.account import Checked, UserState, apply_changes, auth_status
from kvoperator.user.cluster import Clusters, UserCluster
from kvoperator.user.plan import covers, narrowed, plan_permissions
from kvoperator.user.spec import asked_permissions
from kvoperator.user.status import BlockedError

__all__ = ["withdraw"]

logger = logging.getLogger(__name__)


async def withdraw(
    tools: Tools,
    clusters: Clusters,
    user: Manifest,
    identity: Identity,
    state: UserState,
    *,
    ends_login: bool,
) -> None:
    """Narrow the KVUser's role, or with ``ends_login`` remove the account that a deleted KVUser has left.

    The next pass repeats what fails. The status doesn't show the failure, because a namespace without a grant
    must learn nothing about the cluster.
    """
    name = (user.get("status") or {}).get("cluster", identity.cluster)
    try:
        limit = None if ends_login else asked_permissions(user)
        if manifest := await tools.cache.get(CLUSTERS, cluster_namespace(user), name):
            cluster = await clusters.read(with_access_fields(manifest))
            if not cluster.obstacle:
                async with tools.known_auth[cluster.key].lock(identity):
                    await _limit_account(tools, cluster, identity, state, limit)
    except (SpecError, BlockedError):
        pass  # the KVUser's or the cluster's status names the cause
    except (KubeError, MemberError) as error:
        fields = {"user": f"{cluster_namespace(user)}/{identity.user}", "error": str(error)}
        logger.warning("can't check the account of a blocked KVUser; will retry", extra=fields)


async def _limit_account(
    tools: Tools, cluster: UserCluster, identity: Identity, state: UserState, limit: Permissions | None
) -> None:
    """A ``limit`` of None allows no account."""
    await auth_status(tools, cluster)
    stamp = tools.known_auth[cluster.key].stamp(identity)
    if state.checked.stamp == stamp and _is_within(state.checked.permissions, limit):
        return
    state.checked = Checked()
    async with await cluster.accounts(tools) as accounts:
        await auth_status(tools, cluster, accounts)
        present = await accounts.permissions_of(identity.role)
        if present is not None and limit is None:
            users = {name: await accounts.roles_of(name) for name in (identity.user, identity.stand_in)}
            await apply_changes(tools, cluster, accounts, identity.user, plan_removal(identity.role, users))
            present = None
        elif present is not None and limit is not None and not _is_within(present, limit):
            present = await _narrow(tools, cluster, accounts, identity, present, limit)
    state.checked = Checked(stamp, present)


def _is_within(present: Permissions | None, limit: Permissions | None) -> bool:
    return present is None or (limit is not None and narrowed(present, limit) == present)


async def _narrow(
    tools: Tools,
    cluster: UserCluster,
    accounts: AccountsApi,
    identity: Identity,
    present: Permissions,
    limit: Permissions,
) -> Permissions:
    """Return the permissions that are left."""
    kept = narrowed(present, limit)
    try:
        changes = plan_permissions(identity.role, present, kept)
        await apply_changes(tools, cluster, accounts, identity.user, changes)
    except MemberRefusedError:
        # Members that are fenced or out of memory accept only revocations, so whole permissions must go.
        kept = {keys: access for keys, access in present.items() if covers(limit, {keys: access})}
        changes = plan_permissions(identity.role, await accounts.permissions_of(identity.role) or {}, kept)
        await apply_changes(tools, cluster, accounts, identity.user, changes)
    return kept
