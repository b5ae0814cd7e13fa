"""Opens a cluster's users and roles with the operator's login, and finds those of a KVUser."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace

from kvclient.tokens import Credentials

from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import SECRETS
from kvoperator.manifests.credentials import content_of
from kvoperator.model.spec import EffectiveSpec
from kvoperator.model.users import Identity

__all__ = ["certificate_users", "open_accounts"]


async def certificate_users(accounts: AccountsApi, identity: Identity) -> list[str]:
    """Those of this KVUser and its predecessors. This lists all users, so ordinary passes do without it."""
    return sorted(filter(identity.is_certificate_user, await accounts.users()))


async def open_accounts(
    tools: Tools, namespace: str, spec: EffectiveSpec, endpoints: Sequence[str], *, logs_in: bool = True
) -> AbstractAsyncContextManager[AccountsApi]:
    members = await tools.connect(namespace, replace(spec, auth_secret=None))
    if not logs_in or spec.auth_secret is None:
        return members.accounts(endpoints, None)
    # Not from the cache, which would show a new password minutes later.
    content = content_of(await tools.kube.get(SECRETS, namespace, spec.auth_secret))
    user, password = (content.get(key, b"").decode(errors="replace") for key in ("username", "password"))
    return members.accounts(endpoints, Credentials(user, password))
