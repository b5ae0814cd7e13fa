"""The rules for each mode of a cluster, in order. The first rule that acts or waits decides the pass."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Literal

from kvoperator.cluster.plan.decision import REQUEUE_IDLE_S, Context, Decision
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.modes import (
    copy,
    founding,
    hibernated,
    ownership,
    recover_request,
    recovering,
    restore_request,
    restoring,
    surveying,
)
from kvoperator.cluster.plan.modes.serving import (
    learners,
    membership,
    peer_urls,
    repair,
    rollout,
    sick_members,
    upgrade,
)
from kvoperator.cluster.plan.modes.storage import new_volumes, resize
from kvoperator.cluster.plan.steps import drain, marks, pods
from kvoperator.cluster.plan.steps.workload import apply_workload
from kvoperator.model.conditions import Reason

__all__ = ["MODES", "SETTLED", "ModeRules", "Rule"]


Rule = Callable[[Context], Decision | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class ModeRules:
    gates: tuple[Rule, ...]
    """Preconditions, checked before ``rules``.

    While a gate returns a decision, the other lanes make no changes, unless that decision sets
    `lets_other_lanes_act`.
    """
    rules: tuple[Rule, ...] = ()
    stops: tuple[Literal["readers", "backup", "follow"], ...] = ()
    """The lanes that stop their pods in this mode."""


SETTLED: Final = Decision(
    reason=Reason.RECONCILED,
    message="the cluster is as specified",
    operation=None,
    requeue_after_s=REQUEUE_IDLE_S,
)


def _annotate_claims_early(context: Context) -> Decision | None:
    """Record on the volume claims that they belong to a standby, if the cluster is not Ready.

    `_annotate_claims_last` does the same, but an unready cluster may never get to the last rule. A Ready
    cluster waits for that rule, because acting here would make it unready for a moment.
    """
    return None if context.observed.was_ready else marks.mark_standby(context)


def _annotate_claims_last(context: Context) -> Decision | None:
    """Record on the volume claims their cluster, its protection, and whether it is a standby.

    Only a later KVCluster that finds these volumes needs the annotations, so this cluster keeps reporting
    Reconciled while they are written.
    """
    marking = marks.mark_homes(context) or marks.mark_standby(context) or marks.mark_protection(context)
    return marking and replace(SETTLED, action=marking.action, requeue_after_s=marking.requeue_after_s)


_OWNERSHIP_GATES: Final = (
    ownership.wait_for_leftovers,
    copy.keep_copies_out,
    surveying.end_survey,
    ownership.replace_restored_workload,
    ownership.adopt_volumes,
    ownership.refuse_foreign_objects,
)
_OWNERSHIP_AND_VOLUME_GATES: Final = (*_OWNERSHIP_GATES, ownership.check_volumes)
_POD_RULES: Final = (
    restoring.delete_leftover_pods,
    apply_workload,
    pods.delete_ended_pods,
    pods.delete_stuck_outdated_pods,
)

MODES: Final = {
    Mode.COPY: ModeRules(gates=(copy.detach,), stops=("readers",)),
    Mode.RESTORING: ModeRules(
        gates=_OWNERSHIP_AND_VOLUME_GATES, rules=(restoring.restore_in_place,), stops=("readers", "backup")
    ),
    Mode.HIBERNATED: ModeRules(
        gates=_OWNERSHIP_AND_VOLUME_GATES,
        rules=(hibernated.hibernate,),
        stops=("readers", "backup", "follow"),
    ),
    Mode.RECOVERING: ModeRules(
        gates=_OWNERSHIP_AND_VOLUME_GATES,
        rules=(
            restoring.begin,
            *_POD_RULES,
            founding.record_cluster_id,
            marks.label_pods,
            drain.end_stuck_drains,
            marks.mark_claims,
            recover_request.take_recover_request,
            recovering.delete_pods_of_other_steps,
            upgrade.unblock_recovery,
            recovering.recover,
        ),
        # Readers and the archive may have entries that the chosen member lacks.
        stops=("readers", "backup"),
    ),
    Mode.FOUNDING: ModeRules(
        gates=(
            *_OWNERSHIP_GATES,
            founding.discard_unused_claims,
            ownership.check_volumes,
            founding.wait_for_restore,
            surveying.check_archives,
        ),
        rules=(
            *_POD_RULES,
            founding.apply_spec_corrections,
            membership.start_missing_pods,
            founding.wait_for_cluster_id,
        ),
        stops=("readers",),
    ),
    Mode.SERVING: ModeRules(
        gates=_OWNERSHIP_AND_VOLUME_GATES,
        rules=(
            restoring.begin,
            # These rules need no quorum. Some of them may restore it.
            *_POD_RULES,
            new_volumes.free_node,
            membership.start_missing_pods,
            founding.wait_for_cluster_id,
            marks.label_pods,
            drain.end_stuck_drains,
            # Clients are waiting, so this comes before the rules that may wait. It finds its own quorum.
            sick_members.treat_sick_members,
            membership.start_pods_ahead,
            marks.mark_claims,
            recover_request.take_recover_request,
            recovering.delete_pods_of_other_steps,
            upgrade.watch,
            restore_request.report_lost_volumes,
            # All rules below need the member list.
            membership.wait_for_members,
            _annotate_claims_early,
            # Volumes grow first, because a new member may need the space.
            resize.replace_template,
            resize.resize_volumes,
            # Members that lost their data come next: the quorum can't rely on them.
            repair.take_replace_request,
            repair.correct_peer_url,
            peer_urls.change_scheme,
            repair.repair,
            new_volumes.remove_unneeded_spare,
            new_volumes.end_trial,
            # Finish with the current learner before adding or removing other members.
            learners.promote_learner,
            # Remove what former members left before adding new ones.
            membership.stop_leftover_pods,
            membership.delete_leftover_volumes,
            membership.shrink,
            new_volumes.replace_outdated,
            drain.end_drains,
            repair.discard_misplaced_volume,
            learners.wait_to_add,
            repair.add_replacement,
            membership.grow,
            new_volumes.check_resource_quotas,
            new_volumes.run_trial,
            # Restart members only when the membership is as specified.
            rollout.hold_restarts,
            upgrade.stop_after_skip,
            upgrade.prepare,
            rollout.roll_out,
            upgrade.conclude,
            peer_urls.wait_for_next_step,
            _annotate_claims_last,
        ),
    ),
}
