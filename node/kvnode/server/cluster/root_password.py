"""Turns authentication on for ``ETCD_ROOT_PASSWORD``, before the member serves its first client."""

import asyncio
import base64
import logging

import bcrypt

from kvnode.apply.commands import CommandKind
from kvnode.auth.errors import AuthError
from kvnode.auth.records import ROOT
from kvnode.config.node import NodeConfig
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State

__all__ = ["require_root_password"]

log = logging.getLogger(__name__)


async def require_root_password(config: NodeConfig, consensus: Consensus, state: State) -> None:
    """Turn authentication on.  If it was on already, root keeps the password that it has.

    Several members may do this at once.  They propose the commands as an anonymous client, so once one member
    has turned authentication on, the remaining commands of the others are refused.

    Raises:
        KvError: A step failed; all of them can be repeated.
    """
    password = config.root_password.encode()
    if not state.applier.auth.is_enabled:
        hashed = await asyncio.to_thread(bcrypt.hashpw, password, bcrypt.gensalt(config.bcrypt_cost))
        text = base64.b64encode(hashed).decode()
        for kind, request in (
            (CommandKind.USER_ADD, pb.AuthUserAddRequest(name=ROOT, hashedPassword=text)),
            (
                CommandKind.USER_CHANGE_PASSWORD,
                pb.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=text),
            ),
            (CommandKind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)),
            (CommandKind.AUTH_ENABLE, pb.AuthEnableRequest()),
        ):
            try:
                await consensus.propose_and_wait(kind, request.SerializeToString())
            except AuthError:
                if kind is not CommandKind.USER_ADD and not state.applier.auth.is_enabled:
                    raise
        log.info("turned authentication on, because ETCD_ROOT_PASSWORD is set")
    root = state.applier.auth.user(ROOT)
    if root is None or not await asyncio.to_thread(_matches, password, root.password_hash):
        log.warning(
            "root keeps a password other than ETCD_ROOT_PASSWORD; `kvctl user passwd root` changes it"
        )


def _matches(password: bytes, password_hash: bytes) -> bool:
    try:
        return bcrypt.checkpw(password, password_hash)
    except ValueError:
        return False  # root has no password
