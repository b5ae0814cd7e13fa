"""One pass over one KVUser."""

import asyncio
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import Manifest
from kvoperator.errors import KubeConflictError, KubeNotFoundError, KubeRefusedError, MemberError
from kvoperator.model.names import FINALIZER
from kvoperator.model.observed import hex_id
from kvoperator.model.reading import SpecError
from kvoperator.user.cluster import find_cluster, read_accounts
from kvoperator.user.plan import is_foreign, plan_removal
from kvoperator.user.spec import identity_of, parse_user_spec
from kvoperator.user.status import USERS, BlockedError, UserReason, write_status
from kvoperator.user.sync import Sync

__all__ = ["UserReconciler"]

_POLL_S: Final = 10.0
"""No watch reports changes to Secrets, or to the users in a cluster."""
_RETRY_S: Final = 2.0
_RETRY_CONFLICT_S: Final = 0.2
_DELETE_LIMIT_S: Final = 60.0
"""Seconds after which a KVUser is deleted even though its cluster doesn't answer."""


@dataclass(slots=True)
class _Memory:
    uid: str
    checked: object = None
    deleting_since_s: float | None = None


class UserReconciler:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._memories: dict[tuple[str, str], _Memory] = {}
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass. Return the seconds until the next, or None if the KVUser is gone."""
        user = await self._tools.cache.get(USERS, namespace, name)
        if user is None:
            self._memories.pop((namespace, name), None)
            return None
        memory, uid = self._memories.get((namespace, name)), user["metadata"]["uid"]
        if memory is None or memory.uid != uid:
            memory = self._memories[namespace, name] = _Memory(uid)
        try:
            if "deletionTimestamp" in user["metadata"]:
                return await self._delete(user, memory)
            return await self._sync(user, memory)
        except (KubeConflictError, KubeNotFoundError):
            return _RETRY_CONFLICT_S

    async def _sync(self, user: Manifest, memory: _Memory) -> float:
        tools, namespace = self._tools, user["metadata"]["namespace"]
        try:
            spec = parse_user_spec(user["metadata"]["name"], user.get("spec") or {})
            cluster = await find_cluster(tools, namespace, spec.identity.cluster)
            await self._set_finalizer(user, is_wanted=True)
            sync = Sync(tools, user, spec, cluster, memory.checked)
            # Of two KVUsers with the same user name, only one may find the name free.
            async with self._locks.setdefault((namespace, cluster.name, spec.identity.user), asyncio.Lock()):
                await sync.run()
            memory.checked = sync.checked
            return _POLL_S
        except SpecError as error:
            reason, message = UserReason.SPEC_INVALID, str(error)
        except BlockedError as error:
            reason, message = error.reason, str(error)
            if reason is UserReason.CLUSTER_MISSING:
                # Nothing is left to remove, so the KVUser can be deleted even after the operator has gone.
                await self._set_finalizer(user, is_wanted=False)
        except KubeRefusedError as error:
            reason, message = UserReason.REFUSED, str(error)
        except MemberError as error:
            tools.cache.forget_secrets(namespace)
            reason, message = UserReason.CLUSTER_NOT_READY, f"the operator can't manage users: {error}"
        await write_status(tools, user, reason, message)
        return _RETRY_S if reason is UserReason.CLUSTER_NOT_READY else _POLL_S

    async def _delete(self, user: Manifest, memory: _Memory) -> float | None:
        """Remove the user from its cluster. Kubernetes deletes the Secret with the KVUser."""
        tools, finalizers = self._tools, user["metadata"].get("finalizers") or ()
        if FINALIZER not in finalizers:
            return None
        try:
            # `kubectl delete --cascade=orphan` keeps the Secret, which would be useless without the user.
            if "orphan" not in finalizers:
                await self._remove_accounts(user)
        except (BlockedError, MemberError, KubeRefusedError, SpecError) as error:
            if not (isinstance(error, BlockedError) and error.reason is UserReason.CLUSTER_MISSING):
                # Don't count from the request: perhaps no operator ran then.
                memory.deleting_since_s = memory.deleting_since_s or tools.clock()
                if tools.clock() - memory.deleting_since_s < _DELETE_LIMIT_S:
                    await write_status(
                        tools, user, UserReason.CLUSTER_NOT_READY, f"can't remove the user: {error}"
                    )
                    return _RETRY_S
                message = f"the user stays in the cluster ({error}); remove it with kvctl user delete"
                await tools.events.post(
                    user, Event(reason="UserNotRemoved", message=message, is_warning=True)
                )
        await self._set_finalizer(user, is_wanted=False)
        return _RETRY_CONFLICT_S

    async def _remove_accounts(self, user: Manifest) -> None:
        tools, metadata = self._tools, user["metadata"]
        identity = identity_of(metadata["name"], user.get("spec") or {})
        cluster = await find_cluster(tools, metadata["namespace"], identity.cluster)
        was_created = (user.get("status") or {}).get("clusterID") == hex_id(cluster.cluster_id)
        async with await cluster.accounts(tools) as accounts:
            found = await read_accounts(accounts, identity)
            if not is_foreign(found, was_created=was_created):
                await tools.guard.confirm()
                for change in plan_removal(identity, found):
                    await accounts.change(change)

    async def _set_finalizer(self, user: Manifest, *, is_wanted: bool) -> None:
        metadata = user["metadata"]
        present = metadata.get("finalizers") or []
        if (FINALIZER in present) != is_wanted:
            finalizers = [*present, FINALIZER] if is_wanted else [one for one in present if one != FINALIZER]
            await self._tools.guard.confirm(is_harmless=True)
            await self._tools.cache.patch(
                USERS,
                metadata["namespace"],
                metadata["name"],
                {"metadata": {"finalizers": finalizers}},
                resource_version=metadata["resourceVersion"],
            )
