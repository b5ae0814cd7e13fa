"""Makes the account in the cluster, and the application's Secret, match one KVUser.

The account is updated first, so that the Secret works at once. A dry run before that shows whether the
Secret can be written.

During a rotation, the old credentials stay valid beside the new ones; see `user.rotation`.
"""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from kvoperator.base.accounts import certificate_users
from kvoperator.base.kind import Tools
from kvoperator.base.namesakes import awaits_collection, is_left_by_namesake
from kvoperator.base.passwords import new_password
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import Manifest
from kvoperator.errors import KubeError, KubeRefusedError, KubeUnavailableError
from kvoperator.model.auth import (
    AuthChange,
    AuthStatus,
    DeleteUser,
    Permissions,
    SetPassword,
    password_problem,
)
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import hex_id
from kvoperator.model.permissions import covers
from kvoperator.model.status import from_timestamp, to_timestamp
from kvoperator.model.users import is_new
from kvoperator.user.account import Checked, UserState, apply_changes, auth_status
from kvoperator.user.cluster import UserCluster, read_accounts
from kvoperator.user.plan import (
    Account,
    Accounts,
    is_foreign,
    plan_accounts,
    plan_certificate_user,
    plan_retirement,
)
from kvoperator.user.pods import refresh_mounts, restart_advice, stale_pods
from kvoperator.user.prefixes import STATUS_FIELDS, has_keys_under, prefix_advice
from kvoperator.user.quotas import is_rule_set, quota_problem, shown_usage
from kvoperator.user.rotation import (
    Login,
    lasting_credentials,
    next_login,
    present_login,
    rotation_message,
    should_retire,
    with_logout,
)
from kvoperator.user.secret import (
    SecretNotes,
    digest_of,
    former_entries,
    is_own,
    prefixes_of,
    user_secret,
    values_of,
)
from kvoperator.user.sources import SecretReader
from kvoperator.user.spec import UserSpec
from kvoperator.user.status import BlockedError, announce_rotation, has_rotated, patch_status, write_status
from kvoperator.user.tls import certificate_user_in, user_tls

__all__ = ["UserSync"]

_WAITS: Final = (Reason.CLUSTER_NOT_READY, Reason.AUTHENTICATION_OFF, Reason.QUOTA_PENDING, Reason.PENDING)
_SHOW_DRIFT_S: Final = 3600.0
"""How long `kubectl get` shows that a password was reset: as long as Kubernetes keeps the Event."""
_FORMER_ENTRIES_ADVICE: Final = (
    ". A new Secret won't have the keys host and port. Make programs read KVCLUSTER_HOST and KVCLUSTER_PORT, "
    "and then remove the two old keys"
)


@dataclass(slots=True)
class UserSync:
    """One attempt to bring a KVUser's account and Secret up to date."""

    tools: Tools
    user: Manifest
    spec: UserSpec
    cluster: UserCluster
    state: UserState
    _sources: SecretReader = field(init=False)
    _certificate_user: str = field(init=False, default="")

    def __post_init__(self) -> None:
        self._sources = SecretReader(self.tools, self.cluster, self.user)

    async def run(self) -> bool:
        """Return True if nothing is left to wait for. Raises BlockedError, MemberError and KubeError."""
        try:
            return await self._sync()
        except (BlockedError, KubeRefusedError) as error:
            reason = error.reason if isinstance(error, BlockedError) else Reason.REFUSED
            if reason in _WAITS or is_new(self.user) or self._known_permissions() is None:
                raise
            message = f"{self.spec.identity.user} keeps its old login until the KVUser is fixed or deleted"
            raise BlockedError(reason, f"{message}: {error}") from error

    def _known_permissions(self) -> Permissions | None:
        return self.tools.known_auth[self.cluster.key].permissions_of(self.spec.identity)

    async def _sync(self) -> bool:
        tools, spec, cluster = self.tools, self.spec, self.cluster
        if cluster.needs_secret(spec.secret_name):
            message = (
                f"KVCluster {cluster.name} needs the name of Secret {spec.secret_name}. Create the KVUser "
                "with another spec.secret.name"
            )
            raise BlockedError(Reason.SECRET_TAKEN, message)
        metadata = self.user["metadata"]
        live = await tools.cache.current_secret(metadata["namespace"], spec.secret_name)
        if is_left_by_namesake(live, "KVUser", metadata["name"], [metadata["uid"]]):
            raise BlockedError(Reason.PENDING, awaits_collection(f"Secret {spec.secret_name}", "KVUser"))
        if live is not None and not is_own(live, self.user):
            message = (
                f"Secret {spec.secret_name} exists, and is not this KVUser's. Delete it, or create the "
                "KVUser with another spec.secret.name"
            )
            raise BlockedError(Reason.SECRET_TAKEN, message)
        if live is None and is_new(self.user) and cluster.is_changing_tls:
            # Many programs read their Secret only once.
            message = f"KVCluster {cluster.name} is changing its TLS, so the Secret would soon stop working"
            raise BlockedError(Reason.CLUSTER_NOT_READY, message)
        status = await auth_status(tools, cluster)
        old_values = values_of(live, spec)
        password = await self._password(old_values.get("password"))
        login = present_login(self.user, spec, live, old_values)
        notes = login.notes
        tls = await user_tls(self._sources, spec, old_values, notes.seed)
        if spec.certificate_source is None:
            self._certificate_user = certificate_user_in(tls.values, spec.identity)
        values = {"endpoints": cluster.service_url.encode(), "username": login.user.encode(), **tls.values}
        if password is not None:
            values["password"] = password.encode()
        digest = digest_of(self.user, password)
        is_deleted = not old_values and login.has_lost_notes
        is_due = login.has_lost_notes or (login.is_rotating and tools.clock() >= notes.pending_until_s)
        if is_due or self.state.checked != replace(self._wanted(), login=(login.user, digest, notes)):
            if not old_values or digest != (notes.pending or notes.applied):
                await self._try_secret(self._secret(values, notes, live))
            async with await cluster.accounts(tools) as accounts:
                status = await auth_status(tools, cluster, accounts)
                login = await self._sync_accounts(
                    accounts, status, password, login, has_secret=bool(old_values)
                )
        values["username"] = login.user.encode()
        if is_deleted:
            # Whoever sees the new Secret can then wait for Progressing, and won't get the last rotation's.
            self.user = await announce_rotation(tools, self.user, f"replacing Secret {spec.secret_name}")
        secret = await self._write_secret(values, login.notes, live)
        self.state.new_password = ""
        if is_deleted:  # the next deletion needs these, even if this pass doesn't get to its report
            fields = {"secretUID": secret["metadata"]["uid"], "username": login.user}
            self.user = await patch_status(tools, self.user, fields)
        if self._is_moving:
            await refresh_mounts(tools, secret)
        elif is_deleted or (live is None and self._certificate_user):
            with suppress(KubeError):  # running pods have credentials that end soon, or have ended
                await refresh_mounts(tools, secret)
        if not covers(spec.permissions, self._known_permissions() or {}):
            return False  # the status describes this spec only after the cluster has narrowed the role
        reason = await self._report(secret, status, login, tls.problem)
        return self._may_rest(reason, login)

    def _may_rest(self, reason: Reason, login: Login) -> bool:
        # In the status, a full prefix hides a rotation or a move.
        is_changing = login.is_rotating or self.spec.identity.cluster != self.cluster.name
        return reason in (Reason.ALL_GOOD, Reason.PREFIX_FULL) and not is_changing

    @property
    def _is_moving(self) -> bool:
        """Whether the KVUser is moving to this cluster: its status still names another one."""
        return (self.user.get("status") or {}).get("cluster") not in (None, self.cluster.name)

    async def renew_certificate(self) -> None:
        """Keep the certificate valid while no member answers, so that it works as soon as one does."""
        # A certificate logs in as the user in its common name. Until this KVUser has created its account in
        # this cluster, that name may belong to somebody else, so don't issue a certificate for it.
        if self._is_moving or is_new(self.user):
            return
        live = await self.tools.cache.current_secret(
            self.user["metadata"]["namespace"], self.spec.secret_name
        )
        old_values = values_of(live, self.spec)
        if live is not None and is_own(live, self.user) and old_values.keys() >= {"endpoints", "username"}:
            login = present_login(self.user, self.spec, live, old_values)
            if login.has_lost_notes:
                return  # only the members can tell what those said
            tls = await user_tls(self._sources, self.spec, old_values, login.notes.seed, can_add_user=False)
            await self._write_secret({**old_values, **tls.values}, login.notes, live)

    def _secret(self, values: dict[str, bytes], notes: SecretNotes, live: Manifest | None) -> Manifest:
        common = CommonMetadata() if self.cluster.grant else self.cluster.spec.common_metadata
        return user_secret(self.user, self.spec, values, notes, live, common, self.tools.clock())

    async def _try_secret(self, secret: Manifest) -> None:
        try:
            await self.tools.cache.try_secret(secret)
        except (KubeRefusedError, KubeUnavailableError) as error:
            raise BlockedError(Reason.REFUSED, str(error)) from error

    async def _write_secret(
        self, values: dict[str, bytes], notes: SecretNotes, live: Manifest | None
    ) -> Manifest:
        secret = self._secret(values, notes, live)
        if secret == live:
            return secret
        await self.tools.guard.confirm()
        return await self.tools.cache.write_secret(secret)

    async def _password(self, present: bytes | None) -> str | None:
        spec = self.spec
        if not spec.has_password:
            return None
        name, key = spec.password_source or (spec.secret_name, spec.keys["password"])
        if spec.password_source is not None:
            present = (await self._sources.read(name)).get(key, b"")
        if present is None:
            self.state.new_password = self.state.new_password or new_password()
            return self.state.new_password
        if problem := password_problem(present):
            raise BlockedError(Reason.PASSWORD_INVALID, f"key {key} of Secret {name} {problem}")
        return present.decode()

    def _wanted(self) -> Checked:
        stamp = self.tools.known_auth[self.cluster.key].stamp(self.spec.identity)
        return Checked(stamp, self.spec, self._certificate_user)

    async def _sync_accounts(
        self,
        accounts: AccountsApi,
        status: AuthStatus,
        password: str | None,
        login: Login,
        *,
        has_secret: bool,
    ) -> Login:
        """Make the changes that the cluster needs. Return the login for the Secret."""
        spec, identity, wanted = self.spec, self.spec.identity, self._wanted()
        digest, notes = digest_of(self.user, password), login.notes
        was_created = (self.user.get("status") or {}).get("clusterID") == hex_id(status.cluster_id)
        existing = await self._read_accounts(accounts, status, password, notes, was_created=was_created)
        is_name_new = bool(self._certificate_user) and self._certificate_user not in existing.users
        former: list[str] = []
        # Restored data may have the certificate user of any earlier KVUser or Secret.
        has_had_others = login.is_rotating or login.has_lost_notes or (notes.seed and self._certificate_user)
        if existing.permissions is not None and (is_name_new or not was_created or has_had_others):
            former = [
                one for one in await certificate_users(accounts, identity) if one != self._certificate_user
            ]
        if login.has_lost_notes:
            own = existing.users.get(identity.user)
            is_retired = own is not None and not own.roles and spec.certificate_source is None
            is_retired |= not has_secret and should_retire(
                spec, names_user=bool(self._certificate_user), had_certificate_user=bool(former)
            )
            login = replace(login, notes=replace(notes, is_retired=is_retired))
        # The old credentials stay valid for running applications. That is needed only if the account was
        # created in this very cluster. In one with a new ID, such as a restored one, none relies on them.
        may_wait = was_created and status.is_enabled
        rejecting = {name for name, one in existing.users.items() if password and not one.has_password}
        is_known = digest == (notes.pending or notes.applied)
        if may_wait and is_known and rejecting & self._users_with_password(existing, login):
            await self._report_drift()
        before = login
        login = next_login(
            spec,
            before,
            existing,
            digest,
            self.tools.clock(),
            has_new_password=not is_known and login.user in rejecting,
            has_new_certificate=login.has_lost_notes and (is_name_new or not has_secret),
            may_wait=may_wait,
        )
        keeps_old, is_retired = login.is_rotating, login.notes.is_retired
        # Old certificates end first, even if a later change fails.
        changes: list[AuthChange] = [] if keeps_old else [*map(DeleteUser, former)]
        if may_wait and (logout := with_logout(spec, before, login, existing, self.tools.clock())):
            login = logout
            changes.append(SetPassword(identity.user, new_password()))
        elif is_retired and existing.permissions is not None:
            changes += plan_retirement(identity, existing, password and new_password(), keeps_old=keeps_old)
        # True if the existing Secret was written for the same login method (password or certificate) that
        # the spec asks for now.
        knows_login = has_secret and bool(notes.applied or notes.pending) == spec.has_password
        changes += plan_accounts(
            spec,
            existing,
            login.user,
            password,
            keeps_old=keeps_old,
            is_retired=is_retired,
            is_takeover=not was_created and not knows_login,
        )
        changes += plan_certificate_user(identity, existing, self._certificate_user)
        if is_retired and existing.permissions is None:  # without the role, the user would look foreign
            changes += plan_retirement(identity, existing, password and new_password(), keeps_old=False)
        await self._apply_changes(accounts, existing, changes)
        self._claim(wanted.stamp)
        # Check a new password in the next pass: a user that was made without one ignores it.
        if not any(isinstance(change, SetPassword) for change in changes):
            self.state.checked = replace(wanted, login=(login.user, digest, login.notes))
        return login

    async def _read_accounts(
        self,
        accounts: AccountsApi,
        status: AuthStatus,
        password: str | None,
        notes: SecretNotes,
        *,
        was_created: bool,
    ) -> Accounts:
        """The KVUser's role and users, and which of them have the password."""
        identity = self.spec.identity
        existing = await read_accounts(accounts, identity, self._certificate_user)
        if is_foreign(existing, was_created=was_created):
            message = (
                f"the cluster has a user {identity.user} that this KVUser has not created. Delete that "
                "user, or create the KVUser with another spec.username"
            )
            raise BlockedError(Reason.USERNAME_TAKEN, message)

        async def check_password(name: str, account: Account) -> Account:
            is_retired = notes.is_retired and name == identity.user
            if password is None or name == self._certificate_user or is_retired:
                return account
            if not status.is_enabled:  # then nobody can log in
                return replace(account, has_password=digest_of(self.user, password) == notes.applied)
            return replace(account, has_password=await accounts.accepts(name, password))

        users = {name: await check_password(name, account) for name, account in existing.users.items()}
        return replace(existing, users=users)

    def _users_with_password(self, existing: Accounts, login: Login) -> set[str]:
        """Those that applications log in as, and to which the operator has given the Secret's password."""
        identity = self.spec.identity
        own = existing.users.get(identity.user)
        is_in_use = own and own.roles and not (login.is_rotating or login.notes.is_retired)
        return {login.user, identity.user} if is_in_use else {login.user}

    async def _report_drift(self) -> None:
        """Report a password that somebody has changed in the cluster, before it is reset.

        If the reset succeeded but its response were lost, later passes would find nothing to report.
        """
        message = (
            f"somebody has changed the password of {self.spec.identity.user} in the cluster; resetting it"
        )
        fields = {"lastPasswordReset": to_timestamp(self.tools.clock())}
        self.user = await write_status(self.tools, self.user, Reason.PASSWORD_DRIFTED, message, fields)

    def _claim(self, stamp: object = None) -> None:
        known = self.tools.known_auth[self.cluster.key]
        known.claim(self.spec.identity, self.user["metadata"]["uid"], self.spec.permissions, stamp)

    async def _apply_changes(
        self, accounts: AccountsApi, existing: Accounts, changes: list[AuthChange]
    ) -> None:
        quota = self.cluster.grant.quota if self.cluster.grant else None
        adds_access = not covers(existing.permissions or {}, self.spec.permissions)
        if quota and adds_access and not is_rule_set(self.tools, self.cluster, quota.prefix):
            message = f'KVCluster {self.cluster.name} has not set the quota for "{quota.prefix}" yet'
            raise BlockedError(Reason.QUOTA_PENDING, message)
        self.state.checked = Checked()
        if existing.permissions is None and not existing.users:
            self._claim()  # a half-made account must not look like a deleted KVUser's
        await apply_changes(self.tools, self.cluster, accounts, self.spec.identity.user, changes)

    def _unallowed_keys(self) -> str:
        """Why the user doesn't get keys that its spec names, or ""."""
        spec, grant, user = self.spec, self.cluster.grant, self.spec.identity.user
        if grant and spec.exceeds_grant:
            return (
                f'{user} gets no keys outside "{grant.prefix}". Keep spec.permissions within that prefix, or '
                f"ask the owner of KVCluster {self.cluster.namespace}/{self.cluster.name} for another"
            )
        if spec.prefix is not None and not has_keys_under(spec, spec.prefix):
            return f'{user} may use no key under "{spec.prefix}". Correct spec.prefix or spec.permissions'
        return ""

    async def _report(self, secret: Manifest, status: AuthStatus, login: Login, tls_problem: str) -> Reason:
        spec = self.spec
        now_s = self.tools.clock()
        user = spec.identity.user
        grant = self.cluster.grant
        fields = {
            **{STATUS_FIELDS[entry]: text for entry, text in prefixes_of(self.user, spec, secret).items()},
            "quotaUsed": shown_usage(self.tools, self.user, self.cluster, grant.prefix if grant else None),
            "username": login.user,
            "secretName": spec.secret_name,
            "secretUID": secret["metadata"]["uid"],
            "cluster": self.cluster.name,
            "clusterID": hex_id(status.cluster_id),
            **await stale_pods(self.tools, self.user, secret, self.state),
        }
        reset_at = (self.user.get("status") or {}).get("lastPasswordReset")
        reason, message = Reason.ALL_GOOD, self._all_good(login)
        if tls_problem:
            reason, message = Reason.CERTIFICATE_MISSING, tls_problem
        elif not status.is_enabled:
            reason = Reason.AUTHENTICATION_OFF
            message += f", but KVCluster {self.cluster.name} lets anybody in. Set its spec.auth.managed"
        elif refusal := self._unallowed_keys():
            reason, message = Reason.NOT_ALLOWED, refusal
        elif problem := quota_problem(self.user, self.cluster):
            reason, message = problem
        elif login.is_rotating:
            reason, message = Reason.ROTATING_PASSWORD, rotation_message(spec, login)
        elif reset_at and now_s - from_timestamp(reset_at) < _SHOW_DRIFT_S:
            reason = Reason.PASSWORD_DRIFT_CORRECTED
            message = (
                f"somebody changed the password of {user} in the cluster; at {reset_at} the operator "
                f"reset it to the one in Secret {spec.secret_name}"
            )
        elif self._sources.warning:
            reason, message = Reason.NO_CONSENT, self._sources.warning
        elif spec.identity.cluster != self.cluster.name:
            reason = Reason.MOVE_PENDING
            message += (
                f" for KVCluster {self.cluster.name}, until {spec.identity.cluster} is created or promoted"
            )
            message += f", with a grant for {grant.namespace}" if grant else ""
        if rotation := self._rotation(status, login):
            message += lasting_credentials(spec, login)
        message += prefix_advice(spec, fields.get("prefix")) + restart_advice(fields)
        message += _FORMER_ENTRIES_ADVICE * bool(former_entries(secret, spec))
        await write_status(self.tools, self.user, reason, message, fields, rotation=rotation)
        return reason

    def _all_good(self, login: Login) -> str:
        within = f' (within "{grant.prefix}")' if (grant := self.cluster.grant) else ""
        return f"Secret {self.spec.secret_name} has the credentials of {login.user}{within}"

    def _rotation(self, status: AuthStatus, login: Login) -> tuple[bool, str] | None:
        """The condition Progressing; None before the first rotation."""
        if not (login.is_rotating or has_rotated(self.user)):
            return None
        state = self._rotation_state(status, login)
        if self.spec.has_password and self._certificate_user:
            state += ". A new password alone doesn't end a certificate; deleting the Secret does"
        return login.is_rotating, state + lasting_credentials(self.spec, login)

    def _rotation_state(self, status: AuthStatus, login: Login) -> str:
        if login.is_rotating:
            return rotation_message(self.spec, login)
        if not status.is_enabled:
            return f"old credentials still work, because KVCluster {self.cluster.name} lets anybody in"
        return "the last rotation is over"
