"""Plans managed authentication: the operator enables auth and keeps root's password equal to a Secret.

Changing the password requires a login with the old one, so there are two Secrets. The root Secret
(``wanted``) has the desired password, and the user may edit it. The login Secret (``applied``) has the
password that the members accept now. During a change it also has the new password, so that the operator can
still log in if it crashes halfway.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from kvoperator.base.namesakes import COLLECTION_POLL_S, awaits_collection, is_left_by_namesake
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.remedies import by_deleting, by_patch
from kvoperator.manifests.credentials import content_of, secret_with
from kvoperator.manifests.metadata import Manifest, owner_reference
from kvoperator.model import names
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.auth import ROOT, login_secret_name, password_problem
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.follow import awaits_fill
from kvoperator.model.names import LABEL_USER
from kvoperator.model.spec import Retention

__all__ = [
    "AuthAction",
    "Logins",
    "RootSecrets",
    "SetUpRoot",
    "WriteSecret",
    "login_secret",
    "plan_following",
    "plan_members",
    "plan_secrets",
    "root_secret",
]

_INSTANCE_LABEL: Final = "app.kubernetes.io/instance"
"""This label is left off root's Secret, which may have no owner. Argo CD 2 would prune an ownerless Secret if
the label's value matched the name of an Application.
"""


@dataclass(frozen=True, slots=True)
class RootSecrets:
    """``wanted`` is the Secret with root's desired password, and ``applied`` has its current password."""

    wanted: Manifest | None
    applied: Manifest | None

    @property
    def wanted_password(self) -> str:
        return content_of(self.wanted).get("password", b"").decode(errors="replace")

    @property
    def applied_password(self) -> str:
        return content_of(self.applied).get("password", b"").decode(errors="replace")

    @property
    def next_password(self) -> str:
        """The password that an interrupted change may have set."""
        return content_of(self.applied).get("next-password", b"").decode(errors="replace")


@dataclass(frozen=True, slots=True, kw_only=True)
class Logins:
    """How the operator can act as root."""

    is_enabled: bool
    password: str | None = field(default=None, repr=False)
    """The password that the members accept, if the operator knows it."""
    has_root_certificate: bool = False


@dataclass(frozen=True, slots=True)
class WriteSecret:
    secret: Manifest | None = field(repr=False)
    """None stands for root's Secret with a new password."""


@dataclass(frozen=True, slots=True)
class SetUpRoot:
    """Give root the wanted password, record that, and turn authentication on."""

    secrets: RootSecrets = field(repr=False)
    logins: Logins
    # True if the members reject every known password, so the operator resets it using its certificate.
    is_drift: bool


AuthAction = WriteSecret | SetUpRoot


def root_secret(context: Context, password: str, live: Manifest | None) -> Manifest:
    """The Secret with root's password.

    It is retained whenever the volumes are, because their data is useless without it.
    """
    is_owned = context.spec.when_deleted is Retention.DELETE
    metadata = _metadata(context, context.spec.root_secret or "", is_owned=is_owned)
    content = {**content_of(live), "username": ROOT.encode(), "password": password.encode()}
    secret = secret_with(content, metadata, live, context.spec.common_metadata)
    del secret["metadata"]["labels"][_INSTANCE_LABEL]
    return secret


def login_secret(context: Context, password: str, live: Manifest | None, next_password: str = "") -> Manifest:
    """The Secret with the password that root has now, and during a change also the next one."""
    content = {"username": ROOT, "password": password, "next-password": next_password}
    metadata = _metadata(context, login_secret_name(context.observed.name), is_owned=True)
    encoded = {key: text.encode() for key, text in content.items() if text}
    return secret_with(encoded, metadata, live, context.spec.common_metadata)


def _metadata(context: Context, name: str, *, is_owned: bool) -> Manifest:
    observed = context.observed
    return {
        "name": name,
        "namespace": observed.namespace,
        "labels": names.common_labels(observed.name, "root"),
        "ownerReferences": [owner_reference("KVCluster", observed.name, observed.uid)] if is_owned else [],
    }


def _is_own(context: Context, secret: Manifest) -> bool:
    labels = {_INSTANCE_LABEL: context.observed.name, **(secret["metadata"].get("labels") or {})}
    return names.common_labels(context.observed.name, "root").items() <= labels.items()


def _await_collection(
    context: Context, secrets: Iterable[tuple[str | None, Manifest | None]]
) -> Proposal[AuthAction] | None:
    for secret_name, found in secrets:
        if is_left_by_namesake(found, "KVCluster", context.observed.name, [context.observed.uid]):
            waiting = _report_problem(
                context, Reason.PENDING, awaits_collection(f"Secret {secret_name}", "KVCluster")
            )
            return replace(waiting, requeue_after_s=COLLECTION_POLL_S)
    return None


def plan_secrets(context: Context, secrets: RootSecrets) -> Proposal[AuthAction] | None:
    """What the Secrets need; None if they are in order."""
    name = context.spec.root_secret
    login_name = login_secret_name(context.observed.name)
    if waiting := _await_collection(context, [(name, secrets.wanted), (login_name, secrets.applied)]):
        return waiting
    if secrets.applied is not None and not _is_own(context, secrets.applied):
        message = f"Secret {login_name} already exists, and the operator did not create it"
        return _report_problem(context, Reason.NAME_TAKEN, message)
    if secrets.wanted is None:
        known = secrets.applied_password
        action = WriteSecret(root_secret(context, known, None) if known else None)
        return _propose_change(context, action, f"creating Secret {name}")
    if user := (secrets.wanted["metadata"].get("labels") or {}).get(LABEL_USER):
        message = f"Secret {name} belongs to KVUser {user}, which may not choose the password of root"
        return _report_problem(context, Reason.NAME_TAKEN, message)
    content = content_of(secrets.wanted)
    if content.get("username", ROOT.encode()) != ROOT.encode():
        return _report_problem(
            context, Reason.ROOT_SECRET_INVALID, f"the username in Secret {name} must be root"
        )
    if problem := password_problem(content.get("password", b"")):
        return _report_problem(
            context, Reason.ROOT_SECRET_INVALID, f"the password in Secret {name} {problem}"
        )
    password = secrets.applied_password or secrets.wanted_password
    pairs = [(login_secret(context, password, secrets.applied, secrets.next_password), secrets.applied)]
    if _is_own(context, secrets.wanted):
        pairs.append((root_secret(context, secrets.wanted_password, secrets.wanted), secrets.wanted))
    for secret, live in pairs:
        if live is None or _compared_fields(context, secret) != _compared_fields(context, live):
            return _propose_change(
                context, WriteSecret(secret), f"writing Secret {secret['metadata']['name']}"
            )
    return None


def _compared_fields(context: Context, secret: Manifest) -> object:
    owners = [owner["uid"] for owner in secret["metadata"].get("ownerReferences") or ()]
    missing_metadata = context.spec.common_metadata.patch_for(secret["metadata"])
    return (
        secret.get("data"),
        missing_metadata,
        owners,
        not owners and _INSTANCE_LABEL in secret["metadata"]["labels"],
    )


def plan_members(context: Context, secrets: RootSecrets, logins: Logins | None) -> Proposal[AuthAction]:
    """What the members need. ``logins`` is None if they don't answer."""
    name = context.spec.root_secret
    if logins is None:
        return Proposal(conditions=(_previous_or_pending(context, "waiting for the members"),))
    if not logins.is_enabled:
        message = "turning authentication on"
        return _propose_change(
            context,
            SetUpRoot(secrets, logins, is_drift=False),
            message,
            _condition(context, False, Reason.PENDING, message),
        )
    if logins.password is None:
        message = f"the members refuse the password of root in Secret {name}"
        if logins.has_root_certificate:
            drifted = _condition(context, False, Reason.PASSWORD_DRIFTED, message)
            action = SetUpRoot(secrets, logins, is_drift=True)
            return _propose_change(context, action, "resetting the password of root", drifted)
        diagnosis = _way_back(context, f"{message}. It was changed in the cluster, or the Secret was lost")
        kind = ConditionType.AUTHENTICATION_READY
        return Proposal(conditions=(context.condition(kind, False, *diagnosis),))
    is_in_sync = logins.password == secrets.wanted_password == secrets.applied_password
    if not is_in_sync or secrets.next_password:
        return _propose_change(
            context, SetUpRoot(secrets, logins, is_drift=False), "changing the password of root"
        )
    message = f"authentication is on; the password of root is in Secret {name}"
    return Proposal(conditions=(_condition(context, True, Reason.ENABLED, message),))


def _way_back(context: Context, problem: str) -> Diagnosis:
    """The next step towards a certificate for root, with which the operator resets the password.

    The members refuse the operator, so it can't tell when a restart is safe, and leaves that to a person.
    """
    spec, observed, reason = context.spec, context.observed, Reason.PASSWORD_DRIFTED
    problem += ". If you know the present password, put it there"
    if spec.tls is None:
        purpose = "Otherwise add TLS, so that the operator can reset it with a certificate"
        tls = {"managed": True, "allowPlaintext": True}
        return advise(reason, problem, by_patch(observed, purpose, {"tls": tls}))
    template = observed.workload.transport if observed.workload is not None else None
    if template is not None and template.client.checks_certificate:
        old = [pod for pod in observed.pods if pod.transport and not pod.transport.client.checks_certificate]
        if old and all(pod.is_ready and not pod.is_terminating for pod in observed.pods):
            purpose = "Otherwise restart the next member, so that it accepts the operator's certificate"
            return advise(reason, problem, by_deleting(observed, purpose, f"pod {old[-1].name}"))
        if old:
            return advise(reason, f"{problem}. Otherwise wait until all pods are ready")
    if spec.tls.managed is not None:
        return advise(reason, f"{problem}. Otherwise the operator resets it once the members have TLS")
    advice = "Otherwise name a certificate for root in tls.operator.secretName, with tls.clientAuth: Require"
    return advise(reason, f"{problem}. {advice}")


def plan_following(
    context: Context, secrets: RootSecrets, logins: Logins, source_password: str
) -> Proposal[AuthAction]:
    """Plan for a standby, whose root has the source cluster's password until the promotion.

    Only the Secrets are changed, to match that password.
    """
    password = logins.password if logins.is_enabled else source_password
    if password is None:
        message = (
            "the members have the users of the source, and refuse each password that the operator has. Put "
            "that of the source's root into the Secret that spec.follow.auth.secretName names"
        )
        return _report_problem(context, Reason.PASSWORD_DRIFTED, message)
    if password and password != secrets.applied_password:
        # Copy the source's password to root's Secret first, unless the user has put another password there.
        # Otherwise the operator would change root's password after the promotion.
        wanted = secrets.wanted
        secret = login_secret(context, password, secrets.applied)
        if wanted and _is_own(context, wanted) and secrets.wanted_password == secrets.applied_password:
            secret = root_secret(context, password, wanted)
        return _propose_change(context, WriteSecret(secret), f"writing Secret {secret['metadata']['name']}")
    if logins.is_enabled:
        message = "authentication is on, with the users of the source"
        return Proposal(conditions=(_condition(context, True, Reason.ENABLED, message),))
    if awaits_fill(context.spec.follow, context.observed.status):
        return _report_problem(context, Reason.PENDING, "waiting for the users of the source")
    message = "the source has no authentication, so it is turned on after the promotion"
    return _report_problem(context, Reason.NOT_PROMOTED, message)


def _condition(context: Context, status: ConditionStatus | bool, reason: Reason, message: str) -> Condition:
    return context.condition(ConditionType.AUTHENTICATION_READY, status, reason, message)


def _previous_or_pending(context: Context, message: str) -> Condition:
    before = context.observed.status.condition(ConditionType.AUTHENTICATION_READY)
    if before is not None and before.reason in (Reason.ENABLED, Reason.PASSWORD_DRIFTED):
        return before
    return _condition(context, False, Reason.PENDING, message)


def _report_problem(context: Context, reason: Reason, message: str) -> Proposal[AuthAction]:
    return Proposal(conditions=(_condition(context, False, reason, message),))


def _propose_change(
    context: Context, action: AuthAction, description: str, condition: Condition | None = None
) -> Proposal[AuthAction]:
    # No need to plan again from live objects: the Secrets were read from the API server, and each write is
    # conditional on their resourceVersion.
    change = Change(
        action=action, subject=type(action).__name__, description=description, needs_recheck=False
    )
    return Proposal(changes=(change,), conditions=(condition or _previous_or_pending(context, description),))
