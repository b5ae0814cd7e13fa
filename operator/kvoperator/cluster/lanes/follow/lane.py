"""Observes a standby, and applies the changes from `plan`.

The follower is the pod that copies the source's data to the standby. It is not a Raft follower. A cluster
that can't have been a standby causes no request.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from math import inf
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.following import FollowingApi
from kvoperator.clients.kube import PODS, SECRETS, STATEFUL_SETS
from kvoperator.cluster.lanes.follow import plan
from kvoperator.cluster.lanes.follow.report import summarize
from kvoperator.cluster.lanes.single_pod import Apply, Delete
from kvoperator.cluster.lanes.single_pod_requests import apply_or_delete, life_of
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.claims import template_of
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.errors import KubeRefusedError, MemberError
from kvoperator.manifests.credentials import content_of
from kvoperator.manifests.follower import TLS_OPTIONS
from kvoperator.manifests.metadata import short_hash
from kvoperator.model import names
from kvoperator.model.auth import ROOT
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.follow import FOLLOWER_CONTAINER, FollowReport, FollowSpec, Stage, follower_name

__all__ = ["LANE"]

_POLL_INTERVAL_S: Final[dict[str, float]] = {
    Reason.SWITCHING: 0.5,
    Reason.PENDING: 1.0,
    Reason.FILLING: 2.0,
    Reason.FOLLOWING: 5.0,
    Reason.FOLLOW_INTERRUPTED: 5.0,
    Reason.FOLLOW_LAGGING: 5.0,
    Reason.SWITCH_INTERRUPTED: 2.0,
    Reason.SWITCH_REFUSED: 5.0,
    Reason.FOLLOWER_FAILED: 15.0,
    Reason.OTHER_HISTORY: 15.0,
}
"""The poll interval for each reason of the condition Following. Polling is needed because no Kubernetes watch
reports the standby's progress, or the loss of its source.
"""


async def _propose(context: Context, tools: Tools) -> Proposal[plan.Action]:
    old_condition = context.observed.status.condition(ConditionType.FOLLOWING)
    if context.spec.follow is None and old_condition is None and not await _has_lost_status(context, tools):
        return Proposal()
    if old_condition is not None and old_condition.reason in (
        Reason.FOLLOWER_FAILED,
        Reason.FOLLOW_INTERRUPTED,
    ):
        tools.cache.forget_secrets(context.observed.namespace)  # the user may be correcting a Secret
    live = await _observe(context, tools)
    summary = summarize(context, live)
    return Proposal(
        changes=tuple(plan.changes(context, live)),
        conditions=() if summary.condition is None else (summary.condition,),
        sections={"follow": summary.status},
        requeue_after_s=inf
        if summary.condition is None
        else _POLL_INTERVAL_S.get(summary.condition.reason, inf),
    )


async def _has_lost_status(context: Context, tools: Tools) -> bool:
    """Whether the members follow or were promoted, but the status that said so is lost."""
    # A restore of volumes may drop their annotations. So any adopted claim, which is older than its
    # StatefulSet, may be a standby's too.
    may_follow = any(
        claim.has_followed or template_of(claim, context.observed) == "former" for claim in context.own_claims
    )
    if plan.previous_status(context) or not may_follow:
        return False
    report = await _ask_members(context, tools)
    return report is not None and report.stage is not Stage.NONE


async def _observe(context: Context, tools: Tools) -> plan.ObservedFollower:
    live = plan.ObservedFollower(report=await _ask_members(context, tools))
    follow = context.spec.follow
    if plan.is_promoted(context, live.report):
        # `get` would keep asking the API server for an object that is gone.
        name = follower_name(context.observed.name)
        namespace = context.observed.namespace
        listed = await tools.cache.list(STATEFUL_SETS, namespace)
        own = (
            workload
            for workload in listed
            if workload["metadata"]["name"] == name and plan.is_own(context, workload)
        )
        return replace(live, workload=next(own, None))
    live = await _with_pod(live, context, tools)
    return live if follow is None else await _with_secrets(live, follow, context, tools)


async def _connect_to_standby(context: Context, tools: Tools) -> AbstractAsyncContextManager[FollowingApi]:
    """Connect to one voter of the standby, preferably the leader.

    The follower pod may not have reconnected yet to a member that has just restarted.
    """
    observed, view = context.observed, context.view
    voters = [ordinal for ordinal, status in observed.statuses.items() if status.is_linearizable]
    if view.membership is None or observed.status.cluster_id is None or not voters:
        raise MemberError("no quorum of members answers")
    voters.sort(key=lambda ordinal: ordinal != view.ordinal(view.leader_id))
    members = await tools.connect(observed.namespace, context.spec)
    has_tls = context.spec.has_tls
    return members.following(
        [names.client_url(observed.name, observed.namespace, voters[0], has_tls=has_tls)]
    )


async def _ask_members(context: Context, tools: Tools) -> FollowReport | None:
    if context.mode is not Mode.HIBERNATED:
        with suppress(MemberError):
            async with await _connect_to_standby(context, tools) as following:
                return await following.report()
    return None


async def _with_pod(live: plan.ObservedFollower, context: Context, tools: Tools) -> plan.ObservedFollower:
    cache = tools.cache
    namespace = context.observed.namespace
    name = follower_name(context.observed.name)
    workload = await cache.get(STATEFUL_SETS, namespace, name)
    if workload is None or not plan.is_own(context, workload) or not workload["spec"]["replicas"]:
        return replace(live, workload=workload)
    pod = await cache.get(PODS, namespace, f"{name}-0")
    life = await life_of(pod, FOLLOWER_CONTAINER, workload, context, tools)
    return replace(live, workload=workload, pod=pod, life=life)


async def _with_secrets(
    live: plan.ObservedFollower, follow: FollowSpec, context: Context, tools: Tools
) -> plan.ObservedFollower:
    """Check the Secrets for connecting to the source, and hash the login so that a change restarts the pod.

    Unreadable Secrets count as valid; the pod's state then shows any error.
    """
    namespace = context.observed.namespace
    problems = list[str]()
    keys = tuple(TLS_OPTIONS)
    login = None
    if (name := follow.tls_secret) is not None:
        with suppress(KubeRefusedError):
            secret = await tools.cache.get(SECRETS, namespace, name)
            keys = tuple(key for key in TLS_OPTIONS if content_of(secret).get(key))
            if secret is None:
                problems.append(f"Secret {name} (spec.follow.tls) does not exist")
            elif not keys or ("tls.crt" in keys) != ("tls.key" in keys):
                problems.append(f"Secret {name} needs ca.crt, or both tls.crt and tls.key, or all three")
    if (name := follow.auth_secret) is not None:
        with suppress(KubeRefusedError):
            secret = await tools.cache.get(SECRETS, namespace, name)
            user, password = (content_of(secret).get(key) for key in ("username", "password"))
            if secret is None:
                problems.append(f"Secret {name} (spec.follow.auth) does not exist")
            elif not (user and password):
                problems.append(f"Secret {name} needs the keys username and password")
            elif context.spec.root_secret is not None and user != ROOT.encode():
                problems.append(f"with spec.auth.managed, the username in Secret {name} must be root")
            else:
                # The hash is visible on the pod. Salt it with the Secret's uid, so that somebody who can read
                # only pods can't use it to guess the password.
                login = [secret["metadata"]["uid"], user, password]
    return replace(
        live, source_tls_keys=keys, secrets_hash=short_hash(login), secret_problem="; ".join(problems)
    )


async def _act(action: plan.Action, context: Context, tools: Tools) -> Sequence[Event]:
    if isinstance(action, Apply | Delete):
        await apply_or_delete(action, context, tools)
        return []
    async with await _connect_to_standby(context, tools) as following:
        if isinstance(action, plan.AskSwitch):
            await following.ask_switch(skips_hash=action.skips_hash)
        elif isinstance(action, plan.WithdrawSwitch):
            await following.withdraw_switch(action.switch_id, "spec.follow.promote was removed")
        else:
            await following.force_switch()
    return []


LANE: Final[Lane[plan.Action]] = Lane(propose_live=_propose, act=_act, conditions=(ConditionType.FOLLOWING,))
