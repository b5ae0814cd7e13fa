"""Plans the work on a standby: its follower, and its promotion.

The follower is the pod that copies the source's data, beginning with a snapshot (the fill). A switch promotes
the standby after blocking the source's writes. A forced switch doesn't involve the source.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kvoperator.cluster.lanes import single_pod
from kvoperator.cluster.lanes.single_pod import Apply, Delete
from kvoperator.cluster.plan.changes import Change
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.modes.table import MODES
from kvoperator.manifests.follower import Follower, selector_labels
from kvoperator.manifests.metadata import Manifest
from kvoperator.model.follow import FollowReport, FollowSpec, Phase, Promotion, Stage
from kvoperator.model.images import node_image
from kvoperator.model.pod_life import PodLife
from kvoperator.model.sections import FollowStatus

__all__ = [
    "MAX_LAG_S",
    "Action",
    "AskSwitch",
    "ForceSwitch",
    "ObservedFollower",
    "WithdrawSwitch",
    "changes",
    "is_force_refused",
    "is_own",
    "is_promoted",
    "is_promotion_premature",
    "is_refused",
    "previous_status",
]

MAX_LAG_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class AskSwitch:
    skips_hash: bool


@dataclass(frozen=True, slots=True)
class WithdrawSwitch:
    switch_id: int


@dataclass(frozen=True, slots=True)
class ForceSwitch:
    pass


Action = Apply | Delete | AskSwitch | WithdrawSwitch | ForceSwitch


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedFollower:
    report: FollowReport | None = None
    """None if the members don't answer."""
    workload: Manifest | None = None
    pod: Manifest | None = None
    life: PodLife = field(default_factory=PodLife)
    source_tls_keys: tuple[str, ...] = ()
    secrets_hash: str = ""
    secret_problem: str = ""


def is_own(context: Context, obj: Manifest) -> bool:
    return single_pod.is_own(obj, context.observed.uid, selector_labels(context.observed.name))


def previous_status(context: Context) -> FollowStatus:
    return context.observed.status.sections.get("follow") or {}


def is_promoted(context: Context, report: FollowReport | None) -> bool:
    """Prefer the members' report to the status: a recovery from a lagging member can undo a promotion."""
    if report is None:
        return previous_status(context).get("phase") == Phase.PROMOTED
    return report.stage is Stage.SWITCHED


def is_promotion_premature(follow: FollowSpec, live: ObservedFollower) -> bool:
    """Whether a new cluster was made from the manifest of a standby that was already promoted.

    It would copy a source that is out of date, or block the writes of a source that is in use again.
    """
    is_new = live.report is not None and live.report.stage is Stage.NONE and live.workload is None
    return is_new and follow.promote is not None


def is_refused(context: Context, report: FollowReport) -> bool:
    """Whether the switch was refused, and the spec hasn't changed since.

    Each attempt reads all data on both sides and may pause writes, so the operator never retries by itself.
    """
    old_status = previous_status(context)
    generation = context.observed.generation
    if report.switch_id or not report.refusal:
        return False
    return old_status.get("switchGeneration") == generation


def is_force_refused(context: Context, report: FollowReport) -> bool:
    """Whether a forced switch is refused because another standby (a rival) was seen taking over.

    The status keeps the refusal until the spec changes, even if the source no longer answers.
    """
    follow, generation = context.spec.follow, context.observed.generation
    if follow is None or follow.promote is not Promotion.FORCE:
        return False
    return report.has_rival or previous_status(context).get("switchGeneration") == generation


def changes(context: Context, live: ObservedFollower) -> Iterator[Change[Action]]:
    """The changes that the standby needs, the most urgent first."""
    follow = context.spec.follow
    report = live.report
    workload = live.workload
    if workload is not None and not is_own(context, workload):
        workload = None
    if why := _why_no_follower(context, report):
        yield from single_pod.deletion(workload, why) if workload is not None else ()
    elif follow is not None:
        yield from _switch_changes(context, follow, report) if report is not None else ()
        if workload is not None or (live.workload is None and _may_start(context, follow, live)):
            yield from _follower_changes(context, follow, live)


def _why_no_follower(context: Context, report: FollowReport | None) -> str:
    """Why to delete the follower; empty if it stays.

    It stays if `spec.follow` is removed before the promotion, because it forwards writes to the source.
    """
    if is_promoted(context, report):
        return "the cluster was promoted"
    if report is None:
        return ""
    if report.has_own_data:
        return "the cluster can't follow"
    return "spec.follow was removed" if context.spec.follow is None and report.stage is Stage.NONE else ""


def _may_start(context: Context, follow: FollowSpec, live: ObservedFollower) -> bool:
    if live.report is None or is_promotion_premature(follow, live):
        return False
    # Wait for all voters first. Joining an empty cluster is quick, but during the fill each new member would
    # need a copy of the data.
    return live.report.stage is not Stage.NONE or len(context.view.voter_ids) >= context.spec.replicas


def _switch_changes(context: Context, follow: FollowSpec, report: FollowReport) -> Iterator[Change[Action]]:
    action: Action
    if not report.has_whole_copy or is_force_refused(context, report):
        return
    if follow.promote is Promotion.FORCE:
        action, description = ForceSwitch(), "promoting the cluster by force"
    elif follow.promote is None and report.is_own_switch:
        action, description = WithdrawSwitch(report.switch_id), "cancelling the request to switch"
    elif (
        follow.promote is None
        or report.staged_steps  # the standby is being filled again
        or report.switch_id
        or is_refused(context, report)
        or report.problem
        or report.lag_s > MAX_LAG_S
    ):
        return
    else:
        action, description = AskSwitch(follow.skips_hash), "asking the replicator to switch"
    # A promotion can't be undone, so it must not rest on an outdated copy of the spec.
    yield Change(
        action=action, subject="switch", description=description, needs_recheck=True, is_routine=True
    )


def _follower_changes(
    context: Context, follow: FollowSpec, live: ObservedFollower
) -> Iterator[Change[Action]]:
    observed = context.observed
    spec = context.spec
    pod = live.pod
    report = live.report
    must_stop = "follow" in MODES[context.mode].stops
    if live.secret_problem and not (must_stop and live.workload is not None):
        return  # a running follower has already read its Secrets
    follower = Follower(
        cluster=observed.name,
        namespace=observed.namespace,
        uid=observed.uid,
        spec=spec,
        follow=follow,
        image=node_image(spec.image, context.images.node),
        source_tls_keys=live.source_tls_keys,
        limited_resources=observed.limited_resources,
    )
    wanted = follower.stateful_set(replicas=0 if must_stop else 1, secrets_hash=live.secrets_hash)
    yield from single_pod.correction(wanted, live.workload)
    if pod is None or live.workload is None:
        return
    is_own_pod = is_own(context, pod)
    has_follower = report is not None and report.has_follower
    if is_own_pod and (eviction := single_pod.eviction(pod, live.life, is_silent=not has_follower)):
        yield eviction
    elif "deletionTimestamp" not in pod["metadata"]:
        # The source may refuse writes until the follower has finished a switch.
        is_switching = report is not None and has_follower and report.switch_id != 0 and not report.problem
        if not is_switching and (change := single_pod.replacement(pod, live.workload, is_own_pod=is_own_pod)):
            yield change
