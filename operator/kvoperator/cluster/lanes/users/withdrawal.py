"""Brings a cluster's accounts down to their ceilings. Nothing else removes or narrows an account.

It runs in the lane's own task, so it waits for no status write, no other lane and no KVUser's pass.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvoperator.base.accounts import certificate_users
from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLUSTERS, Manifest
from kvoperator.clients.scope import Reach, reaching
from kvoperator.cluster.act import cluster_accounts
from kvoperator.cluster.lanes.users import plan
from kvoperator.cluster.lanes.users.ceiling import Wishes, ceiling, may_have_predecessor
from kvoperator.cluster.lanes.users.wishes import read_wishes
from kvoperator.cluster.observe import observe_access
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.planner import lets_lanes_act
from kvoperator.errors import KubeError, LimitError, MemberError, MemberRefusedError
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.model import auth
from kvoperator.model.permissions import covers, plan_permissions
from kvoperator.model.reading import SpecError
from kvoperator.model.users import Identity, secret_name_of

__all__ = ["Withdrawal"]

logger = logging.getLogger(__name__)

_ACCOUNTS_PER_ROUND: Final = 50
"""After that many, the lane reports those that are left."""


async def _users_of(session: AccountsApi, account: Identity) -> dict[str, frozenset[str] | None]:
    """The roles of each user that the account may have."""
    names = (*await certificate_users(session, account), *account.users)
    return {name: await session.roles_of(name) for name in names}


class Withdrawal:
    """One round over the accounts. It costs no request while all are within their ceilings."""

    def __init__(self, context: Context, tools: Tools, roles: plan.Roles) -> None:
        self._context, self._tools = context, tools
        self._key = context.observed.namespace, context.observed.name
        self._known = tools.known_auth[self._key]
        self._present = {account: roles[account.role] for account in plan.accounts_among(context, roles)}
        self._keeps_moved = plan.move_grace_left_s(context) > 0
        self._claim_s = plan.time_to_claim_s(context, roles)
        self._removed: list[Identity] = []
        self._done: set[Identity] = set()
        self._has_acted = False
        self._error = ""

    def excess(self, wishes: Wishes) -> dict[Identity, auth.Permissions | None]:
        """The accounts that are above their ceilings, with those ceilings."""
        return {
            account: limit
            for account, present in self._present.items()
            if (limit := self._ceiling(account, present, wishes)) != present
        }

    async def run(self, wishes: Wishes) -> plan.Outcome:
        context, known = self._context, self._known
        known.unclaimed_s = {
            account: known.unclaimed_s.get(account, context.now_s)
            for account in self._present
            if self._is_unclaimed(account, wishes)
        }
        excess = self.excess(wishes)
        unchecked = [account for account in self._present if self._may_have_other_roles(account, wishes)]
        if (excess or unchecked or known.unclaimed_s) and not lets_lanes_act(context):
            excess |= dict.fromkeys(known.unclaimed_s)
            known.unclaimed_s = {}  # a successor's time begins after the pause
        elif excess or unchecked:
            try:
                await self._enforce(excess, unchecked, wishes)
            except (MemberError, KubeError) as error:
                self._note_failure(error)
            await self._announce(excess)
        return self._outcome(excess, wishes)

    def _outcome(self, excess: dict[Identity, auth.Permissions | None], wishes: Wishes) -> plan.Outcome:
        left = {account: limit for account, limit in excess.items() if account not in self._done}
        return plan.Outcome(
            accounts=tuple(account for account in self._present if account not in self._removed),
            orphans=tuple(account for account, limit in left.items() if limit is None),
            too_wide=tuple(account for account, limit in left.items() if limit is not None),
            error=self._error,
            has_acted=self._has_acted,
            is_cache_behind=bool(self._done) and not self._has_acted,
            awaits_successors=any(
                self._is_unclaimed(account, wishes)
                for account in self._known.unclaimed_s
                if account not in self._removed
            ),
        )

    def _ceiling(
        self, account: Identity, present: auth.Permissions, wishes: Wishes
    ) -> auth.Permissions | None:
        now_s = self._context.now_s
        is_late = abs(now_s - self._known.unclaimed_s.get(account, now_s)) >= self._claim_s
        is_abandoned = is_late and self._is_unclaimed(account, wishes)
        return ceiling(account, present, wishes, keeps_moved=self._keeps_moved, is_abandoned=is_abandoned)

    def _is_unclaimed(self, account: Identity, wishes: Wishes) -> bool:
        kvuser = wishes.kvusers.get(account)
        if kvuser is None or not may_have_predecessor(kvuser, self._context.observed):
            return False
        return bool(self._known.claimant(account) != kvuser["metadata"]["uid"])

    def _may_have_other_roles(self, account: Identity, wishes: Wishes) -> bool:
        """A KVUser's pass undoes changes by hand, but a blocked one doesn't get that far."""
        return not self._known.is_checked(account) and plan.is_blocked(wishes.kvusers.get(account, {}))

    async def _enforce(
        self, excess: dict[Identity, auth.Permissions | None], unchecked: Sequence[Identity], wishes: Wishes
    ) -> None:
        context, tools = self._context, self._tools
        if not self._keeps_moved and any(account in wishes.elsewhere for account in excess):
            # A standby may have taken over since the members last answered.
            if (cluster := await self._unedited_cluster()) is None:
                return
            recent = await observe_access(tools, cluster)
            self._keeps_moved = plan.move_grace_left_s(recent) > 0
        await tools.guard.confirm()
        is_api_down = False
        async with await cluster_accounts(context, tools) as session:
            for account in sorted(excess, key=lambda account: excess[account] is not None):
                async with self._known.lock(account):
                    if len(self._done) >= _ACCOUNTS_PER_ROUND or await self._unedited_cluster() is None:
                        return
                    if excess[account] is not None:
                        await self._narrow(session, account, wishes)
                    elif not is_api_down:  # each further request could take until its timeout
                        try:
                            await self._remove(session, account)
                        except KubeError as error:
                            self._note_failure(error)
                            is_api_down = error.code == 0
            for account in unchecked:
                if account not in excess:
                    async with self._known.lock(account):
                        await self._revoke_other_roles(session, account, wishes)

    async def _unedited_cluster(self) -> Manifest | None:
        """None after an edit, which may have paused the cluster or brought a grant back."""
        cluster, observed = await self._tools.cache.get(CLUSTERS, *self._key), self._context.observed
        metadata = cluster["metadata"] if cluster else {}
        return (
            cluster
            if (metadata.get("uid"), metadata.get("generation")) == (observed.uid, observed.generation)
            else None
        )

    async def _remove(self, session: AccountsApi, account: Identity) -> None:
        # Ask for each account, because a label or a KVUser may come back while others are removed.
        namespace, present = account.tenant or self._key[0], self._present[account]
        live = await read_wishes(self._context, self._tools, [namespace], live_labels=True, live_kvusers=True)
        if self._is_unclaimed(account, live) and self._known.claimant(account) is None:
            # An earlier operator may have made the account, and then failed to write the KVUser's status.
            kvuser = live.kvusers[account]
            secret = None
            # Nothing that a tenant writes may keep its account.
            with reaching(Reach.TENANT, namespace), suppress(LimitError, SpecError):
                secret = await self._tools.cache.current_secret(namespace, secret_name_of(kvuser))
            if secret is not None and is_owned_by(secret, kvuser["metadata"]["uid"]):
                self._known.claim(account, kvuser["metadata"]["uid"], present)
        limit = self._ceiling(account, present, live)
        if limit is None:
            self._known.touch(account)
            await self._apply(session, plan.plan_removal(account.role, await _users_of(session, account)))
            self._removed.append(account)
            self._has_acted = True
        if limit in (None, present):
            self._done.add(account)

    async def _narrow(self, session: AccountsApi, account: Identity, wishes: Wishes) -> None:
        role, grant = account.role, wishes.grants.get(account.tenant)
        present = await session.permissions_of(role) or {}
        # With an outdated label, the wrong grant would apply.
        exceeds_grant = grant is not None and not covers(grant.permissions, present)
        namespaces = [account.tenant or self._key[0]]
        recent = await read_wishes(self._context, self._tools, namespaces, live_labels=exceeds_grant)
        if (limit := self._ceiling(account, present, recent)) is None:
            return  # the next round removes it
        if limit != present:
            try:
                await self._apply(session, plan_permissions(role, present, limit))
            except MemberRefusedError:
                # Members that are fenced or out of memory accept only revocations, so whole permissions go.
                present = await session.permissions_of(role) or {}
                limit = {keys: access for keys, access in present.items() if covers(limit, {keys: access})}
                await self._apply(session, plan_permissions(role, present, limit))
            finally:
                self._known.note_narrowing(account, limit)
            self._has_acted = True
        self._done.add(account)

    async def _revoke_other_roles(self, session: AccountsApi, account: Identity, wishes: Wishes) -> None:
        if not self._known.is_checked(account):
            stamp = self._known.stamp(account)
            for user, roles in (await _users_of(session, account)).items():
                others = (roles or frozenset()) - {account.role}
                await self._apply(session, [auth.RevokeRole(user, role) for role in sorted(others)])
            self._known.claim(
                account, wishes.kvusers[account]["metadata"]["uid"], self._present[account], stamp
            )

    async def _apply(self, session: AccountsApi, changes: Sequence[auth.AuthChange]) -> None:
        for change in changes:
            await self._tools.guard.confirm(is_harmless=True)
            logger.info("acting", extra={"cluster": "/".join(self._key), "action": repr(change)})
            await self._known.change(session, change)

    def _note_failure(self, error: Exception) -> None:
        self._error = str(error)
        logger.warning(
            "can't revoke access; will retry", extra={"cluster": "/".join(self._key), "error": self._error}
        )

    async def _announce(self, excess: dict[Identity, auth.Permissions | None]) -> None:
        tools = self._tools
        if self._error or self._has_acted:
            for action in {
                "RemoveAccounts" if limit is None else "ConfineRoles" for limit in excess.values()
            }:
                tools.metrics.actions.labels(action, "failed" if self._error else "done").inc()
        if self._removed and (cluster := await tools.cache.get(CLUSTERS, *self._key)):
            for account in self._removed:
                cause = "it has no KVUser" + (" or no grant" if account.tenant else "")
                message = f"{account.user} has lost the access of {account.role}: {cause}"
                await tools.events.post(cluster, Event(reason="UserRemoved", message=message))
