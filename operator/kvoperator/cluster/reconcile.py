"""One pass over a KVCluster: observe, plan every lane, write the status, and take one action in each lane.

A pass reads from the cache, which may be stale. So an action that could do harm needs a recheck: the operator
confirms its Lease, reads the KVCluster, its StatefulSet, pods and volumes from the API server, and plans
again. It acts only if the second plan has the same action.
"""

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any, Final

from kvoperator.base.kind import Tools
from kvoperator.clients.cache import LiveReader
from kvoperator.clients.kube import CLUSTERS, KubeReader, Manifest
from kvoperator.clients.nodes import with_cordons
from kvoperator.clients.warning_events import WarningReader
from kvoperator.cluster.act import act, act_on_cluster
from kvoperator.cluster.deletion import continue_deletion
from kvoperator.cluster.execute import (
    RETRY_CONFLICT_S,
    RETRY_UNAVAILABLE_S,
    SERIAL,
    Executor,
    is_refusal,
    key_of,
)
from kvoperator.cluster.floor import why_below_floor
from kvoperator.cluster.inspection.read import inspect_certificates
from kvoperator.cluster.lanes.issuer.withdrawal import end_renewals
from kvoperator.cluster.lanes.table import USERS_LANE, Lane, all_lanes
from kvoperator.cluster.lookout import start_lookout
from kvoperator.cluster.memory import PassHistory
from kvoperator.cluster.metadata import is_deleted, update_metadata, write_protection
from kvoperator.cluster.migration import migrate_cluster
from kvoperator.cluster.observe import observe, observe_access, observe_objects
from kvoperator.cluster.observe_beginning import with_leftovers, with_survey
from kvoperator.cluster.observe_storage import with_storage_room, with_trial
from kvoperator.cluster.plan.answers import ignored_requests
from kvoperator.cluster.plan.changes import Change, Proposal, change_of
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.planner import Plan, context_of, plan
from kvoperator.cluster.plan.report.status import report_invalid
from kvoperator.cluster.plan.steps.drain import may_return, put_back
from kvoperator.cluster.status import expire_users_match, report_unread, write_status
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    LeadershipLostError,
    LimitError,
    OperatorError,
)
from kvoperator.model.actions import BriefAction
from kvoperator.model.observed import Observed
from kvoperator.model.reading import SpecError
from kvoperator.model.reasons import Reason
from kvoperator.model.risk import unchecked
from kvoperator.model.spec import parse_cluster_spec, with_access_fields
from kvoperator.model.standbys import takeovers_among
from kvoperator.model.status import ClusterStatus

__all__ = ["ClusterReconciler"]

logger = logging.getLogger(__name__)

_STATUS_INTERVAL_S: Final = 5.0
"""While short steps follow one another, the status is written at most this often, and not for each step."""
_LANE_STALE_S: Final = 30.0
"""After this long without a proposal from a lane, its conditions with `Trait.EXPIRES` become Unknown."""
_RETRY_SLOW_LANE_S: Final = 1.0
_RETRY_INVALID_S: Final = 10.0
"""A namespace may lose its grant meanwhile, and the operator may have no watch that reports it."""
_RETRY_BUG_S: Final = 10.0
_UNOBSERVED_S: Final = 10.0
"""After reads have failed for this long, a withdrawal no longer waits for a complete pass."""


class ClusterReconciler:
    """Makes clusters match their specs, with one pass at a time for each cluster."""

    def __init__(self, tools: Tools) -> None:
        self.tools = tools
        self._lanes = all_lanes()
        self._histories: dict[tuple[str, str], PassHistory] = {}

    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass. Return the seconds until the next, or None if the cluster is gone."""
        tools = self.tools
        with tools.metrics.pass_seconds.time():
            cluster = await tools.cache.get(CLUSTERS, namespace, name)
            if cluster is None or is_deleted(cluster):
                tools.sight.forget(namespace, name)
            if cluster is None:
                tools.metrics.forget(namespace, name)
                tools.known_auth.pop((namespace, name), None)
                tools.known_quotas.pop((namespace, name), None)
                if history := self._histories.pop((namespace, name), None):
                    history.proposals.cancel()
                return None
            history = self._histories.get((namespace, name))
            uid = cluster["metadata"]["uid"]
            if history is None or history.uid != uid:
                history = self._histories[namespace, name] = PassHistory(
                    uid, WarningReader(tools.cache, tools.clock)
                )
            if is_deleted(cluster):
                return await continue_deletion(tools, cluster, history)
            return await _Pass(tools, self._lanes, cluster, history).run()


class _Pass:
    def __init__(
        self, tools: Tools, lanes: Mapping[str, Lane[Any]], cluster: Manifest, history: PassHistory
    ) -> None:
        self._tools = tools
        self._lanes = lanes
        self._cluster = cluster
        self._history = history
        self._namespace: str = cluster["metadata"]["namespace"]
        self._name: str = cluster["metadata"]["name"]

    async def run(self) -> float:
        try:
            if (delay_s := await self._take_over()) is not None:
                return delay_s
            observed, context = await self._observe(self._cluster, self._tools.cache)
            if await write_protection(self._tools, self._cluster, context.spec, context.observed):
                return RETRY_CONFLICT_S
        except SpecError as error:
            self._tools.sight.forget(self._namespace, self._name)
            delay_s = min(
                await self._run_users_lane(), await self._report_invalid(Reason.SPEC_INVALID, str(error))
            )
            await self._end_drains()
            return delay_s
        except LimitError as error:
            await self._handle_failed_read(error)
            await report_unread(self._tools, self._cluster, str(error))
            return _RETRY_INVALID_S
        except KubeError as error:
            await self._handle_failed_read(error)
            raise
        self._history.unobserved_since_s = None
        self._tools.sight.note(observed, context.now_s)
        if self._history.lookout is not None:
            self._history.lookout.cancel()
        self._history.lookout = start_lookout(context, self._tools)
        spec = context.spec
        if observed.member_problem or not observed.statuses:
            self._tools.cache.forget_secrets(self._namespace)
        lane_results = await self._history.proposals.gather(
            self._lanes, self._propose, context, self._tools.lane_wait_s
        )
        new_proposals = {name: answer.proposal for name, answer in lane_results.items()}
        proposals = {
            name: new_proposals.get(name) or self._placeholder_proposal(name, context) for name in self._lanes
        }
        current_plan = plan(context, proposals, self._history.attempts)
        status = current_plan.status
        problem = self._prune_refusals(context, current_plan, new_proposals)
        try:
            if await update_metadata(self._tools, self._cluster, spec, observed, status, self._history):
                return RETRY_CONFLICT_S
        except KubeError as error:
            if not is_refusal(error):
                raise
            problem = str(error)
        if problem:
            status = plan(context, proposals, self._history.attempts, problem).status
        if not await self._report(status, spec.replicas, is_brief=current_plan.is_brief):
            return RETRY_CONFLICT_S
        for request, why in ignored_requests(observed).items():
            await self._executor(SERIAL).warn_once("RequestRefused", why, request)
        delays_s = [current_plan.requeue_after_s]
        if current_plan.action is not None:
            delays_s.append(await self._carry_out(SERIAL, change_of(current_plan.action, observed), context))
        for name, change in current_plan.changes.items():
            try:
                delays_s.append(await self._carry_out(name, change, lane_results[name].context))
            except Exception as error:
                delays_s.append(await self._handle_lane_error(name, error))
        return min(delays_s)

    async def _take_over(self) -> float | None:
        """Check and migrate a cluster from an earlier release. Return a delay if the pass must end here."""
        tools, history = self._tools, self._history
        if problem := await why_below_floor(tools, self._cluster, history):
            await self._executor(SERIAL).warn_once(Reason.VERSION_TOO_OLD, problem)
            return await self._report_invalid(Reason.VERSION_TOO_OLD, problem)
        if history.checked_consent != tools.consent and await end_renewals(tools, self._cluster):
            history.checked_consent = tools.consent
        return RETRY_CONFLICT_S if await migrate_cluster(tools, self._cluster, history) else None

    # -- planning ----------------------------------------------------------------

    async def _observe(self, cluster: Manifest, kube: KubeReader) -> tuple[Observed, Context]:
        """Return the observed state and the planners' context.

        If the status was restored from a backup and is wrong, only the context has the corrected status.
        """
        tools = self._tools
        now_s = self._tools.clock()
        spec = parse_cluster_spec(cluster["spec"], cluster["metadata"]["name"])
        observed = await observe(kube, tools.connect, cluster, spec, tools.default_images, now_s)
        certificates = await inspect_certificates(
            tools.cache, spec, observed, now_s, is_recheck=kube is not tools.cache
        )
        tools.metrics.show_expiries(
            self._namespace, self._name, certificates.expiries_s if certificates else {}
        )
        observed = replace(
            observed,
            operator_namespace=tools.operator_namespace,
            certificates=certificates,
            promotions=takeovers_among(tools.cache.everywhere(CLUSTERS), observed.uid),
        )
        observed = await tools.zones.add_to(observed, tools.kube, now_s)
        observed = await with_cordons(observed, tools.kube)
        observed = await with_leftovers(tools.cache, observed, now_s)
        observed = await with_survey(tools, observed, spec)
        observed = await with_trial(tools, observed, spec)
        observed = await with_storage_room(tools.kube, observed)
        observed = await self._history.warnings.add_to(
            observed, spec, tools.events.refusals.get(self._namespace, "")
        )
        observed = await tools.pods.add_to(observed, spec, tools.kube, now_s)
        observed = self._history.with_refused_resizes(observed, spec, now_s)
        return observed, context_of(spec, observed, now_s, self._history.attempts[SERIAL])

    async def _propose(self, name: str, context: Context) -> Proposal[Any]:
        """The lane's plan. If the lane fails, its conditions stay as they are."""
        lane = self._lanes[name]
        try:
            proposal = await lane.proposal(context, self._tools.cache, self._tools)
        except Exception as error:
            return self._unchanged_proposal(name, context, await self._handle_lane_error(name, error))
        self._history.no_plan_since_s.pop(name, None)
        return proposal

    def _placeholder_proposal(self, name: str, context: Context) -> Proposal[Any]:
        waits_for = f"the {name} reconciler" if self._history.proposals.may_have_work(name, context) else ""
        return replace(self._unchanged_proposal(name, context, _RETRY_SLOW_LANE_S), waits_for=waits_for)

    def _unchanged_proposal(self, name: str, context: Context, retry_s: float) -> Proposal[Any]:
        types = self._lanes[name].conditions
        kept = tuple(condition for condition in context.observed.status.conditions if condition.type in types)
        if context.now_s - self._history.no_plan_since_s.setdefault(name, context.now_s) >= _LANE_STALE_S:
            kept = unchecked(kept, f"the {name} reconciler fails or hangs; see the operator's log")
        return Proposal(conditions=kept, requeue_after_s=retry_s)

    async def _handle_lane_error(self, lane: str, error: Exception) -> float:
        """Report an error of one lane, so that the others can go on. Return the seconds until a retry."""
        if isinstance(error, LeadershipLostError):
            raise error
        log_fields = {"cluster": key_of(self._cluster), "lane": lane}
        if not isinstance(error, OperatorError):
            self._tools.metrics.passes.labels("bug").inc()
            logger.error("a reconciler failed with an unexpected error", extra=log_fields, exc_info=error)
            return _RETRY_BUG_S
        logger.warning("a reconciler failed; will retry", extra={**log_fields, "error": str(error)})
        if isinstance(error, KubeRefusedError):
            await self._executor(lane).warn_once("ReadRefused", str(error))
        return RETRY_UNAVAILABLE_S

    # -- the status --------------------------------------------------------------

    def _prune_refusals(
        self, context: Context, current_plan: Plan, proposals: Mapping[str, Proposal[Any]]
    ) -> str:
        """Drop the recorded API refusals of changes that are no longer wanted.

        Return the message of the first remaining refusal, or "".
        """
        refusals = self._history.refusals
        for lane, refusal in list(refusals.items()):
            if lane != SERIAL:
                if lane not in proposals:
                    continue
                subjects = (change.subject for change in proposals[lane].changes)
                is_wanted = current_plan.lets_other_lanes_act and refusal.change.subject in subjects
            else:
                is_wanted = (
                    current_plan.action == refusal.change.action
                    # If the API server rejects several small patches, the planner retries them in turn. So
                    # the plan may hold a different patch although the rejected one is still wanted.
                    or isinstance(current_plan.action, BriefAction)
                    or context.attempts.is_backing_off(refusal.change, context.now_s)
                )
            if not is_wanted:
                del refusals[lane]
        return next((refusals[lane].message for lane in (SERIAL, *self._lanes) if lane in refusals), "")

    async def _report_invalid(self, reason: Reason, message: str) -> float:
        """Report in the conditions why the operator doesn't manage the cluster."""
        tools = self._tools
        now_s = self._tools.clock()
        observed = await observe_objects(tools.cache, self._cluster, tools.default_images, now_s)
        tools.cache.forget_secrets(self._namespace)
        self._history.refusals.clear()
        is_written = await self._report(
            report_invalid(observed, reason, message, now_s), None, is_brief=False
        )
        return _RETRY_INVALID_S if is_written else RETRY_CONFLICT_S

    async def _report(self, status: ClusterStatus, desired_replicas: int | None, *, is_brief: bool) -> bool:
        """Update the metrics and the status. Return False if the KVCluster has changed in the meantime."""
        self._tools.metrics.show(self._namespace, self._name, status, desired_replicas)
        now_s = self._tools.clock()
        if not is_brief or now_s - self._history.written_s >= _STATUS_INTERVAL_S:
            try:
                await write_status(self._tools, self._cluster, status)
            except (KubeConflictError, KubeNotFoundError):
                return False
            self._history.written_s = now_s
        return True

    # -- acting ------------------------------------------------------------------

    def _executor(self, lane: str) -> Executor:
        return Executor(self._tools, self._cluster, self._history, lane)

    async def _handle_failed_read(self, error: KubeError) -> None:
        if isinstance(error, KubeRefusedError):
            self._tools.sight.forget(self._namespace, self._name)
            await self._executor(SERIAL).warn_once("ReadRefused", str(error))
        history, now_s = self._history, self._tools.clock()
        history.unobserved_since_s = history.unobserved_since_s or now_s
        if now_s - history.unobserved_since_s >= _UNOBSERVED_S:
            await self._run_users_lane()
            await expire_users_match(self._tools, self._cluster, str(error))

    async def _end_drains(self) -> None:
        """Put recovered members back into the Service, while the spec is invalid."""
        tools = self._tools
        observed = await observe_objects(tools.cache, self._cluster, tools.default_images, tools.clock())
        pods = [pod for pod in observed.pods if pod.is_drained and pod.is_ready]
        is_owner = observed.workload is not None and observed.workload.is_owned
        if not (pods and is_owner) or self._cluster["spec"].get("paused"):
            return
        cluster = with_access_fields(self._cluster)
        cluster["spec"].pop("grants", None)
        # If the mistake keeps the operator from asking the members, their readiness decides.
        with suppress(SpecError):
            _, context = await self._observe(cluster, tools.cache)
            pods = [pod for pod in context.observed.pods if may_return(context, pod)]
        for pod in pods:
            await tools.guard.confirm(is_harmless=True)
            await act(put_back(pod), observed, tools.cache)

    async def _run_users_lane(self) -> float:
        """Run this lane alone, while the others lack their input. Return the seconds until it can go on."""
        try:
            context = await observe_access(self._tools, self._cluster)
        except (SpecError, KubeError):
            return inf
        results = await self._history.proposals.gather(
            [USERS_LANE], self._propose, context, self._tools.lane_wait_s
        )
        if USERS_LANE not in results:
            return _RETRY_SLOW_LANE_S
        proposal = results[USERS_LANE].proposal
        if change := plan(context, {USERS_LANE: proposal}, self._history.attempts).changes.get(USERS_LANE):
            return await self._carry_out(USERS_LANE, change, context)
        # Its shortest delays expect that a status is written in between.
        return max(proposal.requeue_after_s, _RETRY_SLOW_LANE_S)

    async def _carry_out(self, lane: str, change: Change[Any], context: Context) -> float:
        if change.needs_recheck:
            confirmed = await self._recheck(lane, change)
            if confirmed is None:
                return RETRY_CONFLICT_S
            context = confirmed
        actor = act_on_cluster if lane == SERIAL else self._lanes[lane].act
        return await self._executor(lane).execute(actor, change, context)

    async def _recheck(self, lane: str, change: Change[Any]) -> Context | None:
        """Plan the lane again from fresh objects. Return the new context if it asks for the same action."""
        live_reader = LiveReader(self._tools.cache, self._tools.kube)
        cluster = await live_reader.get(CLUSTERS, self._namespace, self._name)
        if cluster is None or cluster["metadata"]["uid"] != self._history.uid or is_deleted(cluster):
            return None
        try:
            _, context = await self._observe(cluster, live_reader)
        except SpecError:
            return None
        if lane == SERIAL:
            is_same = plan(context).action == change.action
        else:
            proposal = await self._lanes[lane].proposal(context, self._tools.kube, self._tools)
            second = plan(context, {lane: proposal}, self._history.attempts).changes.get(lane)
            is_same = second is not None and second.action == change.action
        if not is_same:
            logger.info(
                "skipped an action: the second plan differs",
                extra={"cluster": key_of(cluster), "action": change.description},
            )
        return context if is_same else None
