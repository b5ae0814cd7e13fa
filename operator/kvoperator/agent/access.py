"""Sets the users of restored data before a member serves it, so that no old password is needed."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

import bcrypt
from kvclient.tokens import Credentials
from kvnode.auth.records import ROOT, User
from kvnode.auth.store import AuthStore
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.engine import WriteBatch
from kvnode.storage.engines import DiskEngines

from kvoperator.agent.errors import AgentError
from kvoperator.model.restore import Access, Failure

__all__ = ["admit_operator", "replace_users"]

_BCRYPT_COST: Final = 10
"""The members' default."""


@contextmanager
def _users_in(data_dir: Path) -> Iterator[tuple[AuthStore, WriteBatch]]:
    """Edit the users.  No member may have run on the directory, because the change bypasses the Raft log."""
    with DataDirectory(data_dir, DiskEngines()) as directory, closing(directory.open()) as opened:
        engine = opened.state_engine
        batch = engine.batch()
        yield AuthStore.open(engine), batch
        engine.write(batch)
        engine.sync()


def replace_users(data_dir: Path, wanted: AuthStore) -> None:
    with _users_in(data_dir) as (users, batch):
        users.replace(wanted, batch)


def admit_operator(data_dir: Path, access: Access, login: Credentials | None) -> None:
    """Make sure that the operator can log in to the restored data.

    With managed authentication, set root's password and turn authentication on. Otherwise change nothing, and
    raise AgentError if the data would lock the operator out, or lacks the login that the spec names.
    """
    with _users_in(data_dir) as (users, batch):
        if access is Access.MANAGED:
            if login is None or not login.password:
                raise AgentError("the Secret with root's password is missing; see AuthenticationReady")
            users.replace(_with_root(users, login.password), batch)
        elif access is Access.LOGIN and not users.is_enabled:
            raise AgentError(
                "the backup has no login, so it would admit everybody despite spec.auth.secretName. Set "
                "spec.auth.managed to true, which gives root the password in that Secret",
                Failure.NEEDS_AUTH,
            )
        elif users.is_enabled and not (login and _is_root(users.user(login.user), login.password)):
            problem = "spec.auth is not set"
            if access is Access.LOGIN:
                problem = "its root doesn't have the login in spec.auth.secretName"
            raise AgentError(
                f"the backup has authentication on, and {problem}. Set spec.auth.managed, which needs no "
                "old password",
                Failure.NEEDS_AUTH,
            )


def _with_root(users: AuthStore, password: str) -> AuthStore:
    root = User(ROOT, bcrypt.hashpw(password.encode(), bcrypt.gensalt(_BCRYPT_COST)), (ROOT,))
    return AuthStore(
        [*filter(None, (users.user(name) for name in users.user_names() if name != ROOT)), root],
        filter(None, map(users.role, users.role_names())),
        revision=users.revision + 1,
        is_enabled=True,
    )


def _is_root(user: User | None, password: str) -> bool:
    try:
        return user is not None and user.is_root and bcrypt.checkpw(password.encode(), user.password_hash)
    except ValueError:  # the user has no password, or the given password is too long
        return False
