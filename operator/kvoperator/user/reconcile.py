"""Reconciles one KVUser. After a KVUser is deleted, `cluster.lanes.users` removes its account."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import USERS, Manifest
from kvoperator.errors import KubeConflictError, KubeNotFoundError, KubeRefusedError, MemberError
from kvoperator.model.conditions import Reason
from kvoperator.model.names import FINALIZER
from kvoperator.model.reading import SpecError
from kvoperator.model.users import cluster_namespace
from kvoperator.user.cluster import find_cluster
from kvoperator.user.spec import parse_user_spec, within_grant
from kvoperator.user.status import BlockedError, write_status
from kvoperator.user.sync import UserSync

__all__ = ["UserReconciler"]

_POLL_S: Final = 10.0
"""The operator has to poll: no watch reports changes to Secrets, or to the users in a cluster."""
_RETRY_S: Final = 2.0
_RETRY_CONFLICT_S: Final = 0.2


@dataclass(slots=True)
class _UserState:
    uid: str
    checked: object = None
    """`UserSync.checked` from the last pass."""
    renewed_s: float = 0.0
    """When the certificate was last checked for renewal while the cluster's users couldn't be changed."""


class UserReconciler:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._states: dict[tuple[str, str], _UserState] = {}
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass. Return the seconds until the next, or None if the KVUser is gone."""
        user = await self._tools.cache.get(USERS, namespace, name)
        if user is None:
            self._states.pop((namespace, name), None)
            return None
        state = self._states.get((namespace, name))
        uid = user["metadata"]["uid"]
        if state is None or state.uid != uid:
            state = self._states[namespace, name] = _UserState(uid)
        try:
            await self._remove_finalizer(user)
            return None if "deletionTimestamp" in user["metadata"] else await self._sync(user, state)
        except (KubeConflictError, KubeNotFoundError):
            return _RETRY_CONFLICT_S

    async def _sync(self, user: Manifest, state: _UserState) -> float:
        tools = self._tools
        namespace = cluster_namespace(user)
        try:
            spec = parse_user_spec(user)
            cluster = await find_cluster(tools, user, spec.identity)
            if cluster.grant is not None:
                spec = within_grant(user, spec, cluster.grant)
            sync = UserSync(tools, user, spec, cluster, state.checked)
            if cluster.obstacle:
                if not cluster.spec.is_paused and abs(tools.clock() - state.renewed_s) >= _POLL_S:
                    state.renewed_s = tools.clock()
                    with suppress(BlockedError):  # the status shows the obstacle instead
                        await sync.renew_certificate()
                raise BlockedError(Reason.CLUSTER_NOT_READY, f"KVCluster {cluster.name} {cluster.obstacle}")
            # Serialize KVUsers with the same user name, so that only one of them finds the name unused.
            async with self._locks.setdefault((namespace, cluster.name, spec.identity.user), asyncio.Lock()):
                try:
                    await sync.run()
                finally:
                    state.checked = sync.checked
            return _POLL_S
        except SpecError as error:
            reason, message = Reason.SPEC_INVALID, str(error)
        except BlockedError as error:
            reason, message = error.reason, str(error)
        except KubeRefusedError as error:
            reason, message = Reason.REFUSED, str(error)
        except MemberError as error:
            tools.cache.forget_secrets(namespace)
            reason, message = Reason.CLUSTER_NOT_READY, f"the operator can't manage users: {error}"
        await write_status(tools, user, reason, message)
        return _RETRY_S if reason in (Reason.CLUSTER_NOT_READY, Reason.QUOTA_PENDING) else _POLL_S

    async def _remove_finalizer(self, user: Manifest) -> None:
        """Remove the finalizer of version 0.2.0. Without an operator, it blocks deleting the namespace."""
        metadata = user["metadata"]
        if FINALIZER in (present := metadata.get("finalizers") or []):
            finalizers = [finalizer for finalizer in present if finalizer != FINALIZER]
            await self._tools.guard.confirm(is_harmless=True)
            await self._tools.cache.patch(
                USERS,
                metadata["namespace"],
                metadata["name"],
                {"metadata": {"finalizers": finalizers}},
                resource_version=metadata["resourceVersion"],
            )
