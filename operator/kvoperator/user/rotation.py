"""Decides when a rotation begins and ends, and which user the Secret names. `user.plan` explains the users.

A rotation begins when the Secret is deleted, or when its password changes. The Secret's notes record it. They
are lost with the Secret, so what its successor needs comes from the KVUser's status and from the cluster.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from kvoperator.clients.kube import Manifest
from kvoperator.model.status import to_timestamp
from kvoperator.model.users import is_new
from kvoperator.user.plan import Accounts, next_turn
from kvoperator.user.secret import SecretNotes, notes_of
from kvoperator.user.spec import UserSpec

__all__ = [
    "Login",
    "lasting_credentials",
    "next_login",
    "present_login",
    "rotation_message",
    "should_retire",
    "with_logout",
]

_LOGOUT_S: Final = 3
"""Time for all members to apply a new password, and to end the streams of the old one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    user: str
    """The name in the Secret."""
    notes: SecretNotes
    has_lost_notes: bool = False
    """The KVUser has had a Secret, which somebody has deleted or overwritten."""

    @property
    def is_rotating(self) -> bool:
        return bool(self.notes.pending_until_s)


def present_login(
    kvuser: Manifest, spec: UserSpec, live: Manifest | None, values: Mapping[str, bytes]
) -> Login:
    """The login that applications use now. ``values`` are those of the Secret ``live``."""
    identity, status = spec.identity, kvuser.get("status") or {}
    notes = notes_of(live if values else None)  # an emptied Secret counts as deleted
    has_lost_notes = not notes.keys and not is_new(kvuser)
    if has_lost_notes:
        # Not random, so that a pass which fails halfway is continued with the same name.
        seed = status.get("secretUID", "") if live is None else live["metadata"]["resourceVersion"]
        notes = replace(notes, seed=seed)
    # The certificate from `certificateSecretRef` needs the KVUser's own user.
    notes = replace(notes, keys=spec.keys, is_retired=notes.is_retired and spec.certificate_source is None)
    user = identity.user
    if spec.has_password:
        usable = identity.stand_ins if notes.is_retired else identity.users
        named = (values.get("username", b"").decode(errors="replace"), status.get("username"))
        user = next((name for name in named if name in usable), usable[0])
    return Login(user=user, notes=notes, has_lost_notes=has_lost_notes)


def should_retire(spec: UserSpec, *, names_user: bool, had_certificate_user: bool) -> bool:
    """Whether the deletion of the Secret also ends the KVUser's own user.

    A leaked certificate from 0.10.0 may have been renewed since, so any might exist if the operator issues
    certificates that name a user. But a program that keeps its own password may keep the name too, and would
    never come back. That user stays, unless the deleted Secret's own certificate named it.
    """
    return names_user and not (spec.password_source and had_certificate_user)


def next_login(
    spec: UserSpec,
    login: Login,
    existing: Accounts,
    digest: str,
    now_s: float,
    *,
    has_new_password: bool,
    has_new_certificate: bool,
    may_wait: bool,
) -> Login:
    """The login after this pass. ``digest`` is that of the wanted password.

    ``may_wait`` is False if no application relies on the old credentials in this cluster.
    """
    identity, notes, user = spec.identity, login.notes, login.user
    until_s = int(now_s) + spec.grace_s
    if not (has_new_password or has_new_certificate):
        until_s = min(until_s, notes.pending_until_s)  # a shorter period also counts for a running rotation
    keeps_old = may_wait and now_s < until_s
    if (keeps_old and has_new_password) or (spec.has_password and notes.is_retired and user == identity.user):
        notes = replace(notes, turn=next_turn(identity, existing, user, notes.turn))
        user = identity.stand_ins[notes.turn]
    if keeps_old:
        pending = digest if has_new_password or has_new_certificate or notes.pending else ""
        return Login(user=user, notes=replace(notes, pending=pending, pending_until_s=until_s))
    return Login(user=user, notes=replace(notes, applied=digest, pending="", pending_until_s=0))


def with_logout(
    spec: UserSpec, before: Login, after: Login, existing: Accounts, now_s: float
) -> Login | None:
    """The login for a short last stage, if the user that is to be retired must first lose its password.

    Members then ask its open watches and waiting locks to log in again. If it lost its role at the same time,
    they would cancel them for good.
    """
    own = existing.users.get(spec.identity.user)
    has_waited = before.notes.pending and not after.is_rotating and spec.grace_s
    if not (has_waited and after.notes.is_retired and own and own.roles):
        return None
    return replace(after, notes=replace(after.notes, pending_until_s=int(now_s) + _LOGOUT_S))


def rotation_message(spec: UserSpec, login: Login) -> str:
    until = to_timestamp(login.notes.pending_until_s)
    return f"Secret {spec.secret_name} has new credentials, and the old ones work until {until}"


def lasting_credentials(spec: UserSpec, login: Login) -> str:
    """Sentences for the end of a status message, about what outlasts the deletion of the Secret."""
    text = ""
    if spec.has_password and login.notes.is_retired:
        text += f". A program that logs in as {spec.identity.user} must take its username from the Secret"
    if spec.password_source:
        text += (
            ". Deleting the Secret doesn't end the password. To end it, change it in Secret "
            f"{spec.password_source[0]}"
        )
    if spec.certificate_source:
        text += (
            f". The operator can't end a certificate from Secret {spec.certificate_source}. After its leak, "
            "create the KVUser again with another spec.username"
        )
    elif spec.is_certificate_anonymous:
        text += ". The operator can't end an anonymous certificate, which opens no key without the password"
    return text
