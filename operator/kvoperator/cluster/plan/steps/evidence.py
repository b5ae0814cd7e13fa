"""The final safety check of every plan. It blocks actions that conflict with the observed membership.

Removing a member, deleting a volume and scaling in are blocked while some member can't be matched to a pod of
this cluster. A pod or volume is also kept while a member still needs it. Adding or updating a member is
blocked if another member already has the peer URL. Scaling in is checked only in the modes FOUNDING and
SERVING, because the other modes stop members on purpose.

A blocked action becomes a wait with the reason Unexplained. Its message tells the user what is wrong and what
to do.
"""

from dataclasses import replace
from typing import assert_never

from kvoperator.cluster.plan.decision import Context, Decision, wait
from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.remedies import by_deleting
from kvoperator.model.actions import (
    Action,
    AddLearner,
    ApplyChild,
    ConsumeAnnotation,
    CreateJob,
    CreateSnapshot,
    DeleteClaim,
    DeleteObject,
    DeletePod,
    MoveLeader,
    PatchClaim,
    PatchPod,
    PromoteMember,
    RemoveMember,
    ResizeClaim,
    ScaleWorkload,
    StepAside,
    UpdateMember,
)
from kvoperator.model.advice import Remedy
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedClaim, hex_id

__all__ = ["block_if_unsafe", "foreign_member_problem", "why_unused"]


def block_if_unsafe(context: Context, decision: Decision) -> Decision:
    """Return the decision, or a reason to wait if its action isn't safe yet."""
    problem = None if decision.action is None else _problem(context, decision.action)
    return decision if problem is None else replace(problem, reason=Reason.UNEXPLAINED)


def why_unused(context: Context, claim: ObservedClaim) -> str:
    """The evidence that no member needs the volume, as text for Events and logs."""
    members = ", ".join(hex_id(member_id) for member_id in context.view.member_ids)
    return f"{context.volume(claim).evidence}; the members are {members}"


def _problem(context: Context, action: Action) -> Decision | None:
    match action:
        case ScaleWorkload():
            return _scale_problem(context, action)
        case RemoveMember():
            return foreign_member_problem(context)
        case DeleteClaim():
            return foreign_member_problem(context) or _claim_problem(context, action)
        case DeletePod():
            return _pod_problem(context, action)
        case DeleteObject():
            if action.kind == "StatefulSet" and not action.keeps_dependents:
                return wait(f"StatefulSet {action.name} can't be deleted: its pods would be deleted with it")
            return None
        case (
            ApplyChild()
            | PatchPod()
            | PatchClaim()
            | ResizeClaim()
            | ConsumeAnnotation()
            | CreateJob()
            | CreateSnapshot()
        ):
            return None  # they remove no pod and no volume
        case AddLearner():
            return _url_problem(context, action.peer_url, context.pod_name(action.ordinal))
        case UpdateMember():
            is_own = action.peer_url in action.before
            return None if is_own else _url_problem(context, action.peer_url, action.pod_name)
        case PromoteMember() | MoveLeader() | StepAside():
            return None  # they remove no member
        case _:
            assert_never(action)


def _scale_problem(context: Context, action: ScaleWorkload) -> Decision | None:
    if action.replicas >= action.before or context.mode not in (Mode.FOUNDING, Mode.SERVING):
        return None  # the other modes stop members on purpose
    needed = (
        wait(f"pod {context.pod_name(ordinal)} can't be stopped: member {hex_id(member.id)} runs in it")
        for ordinal, member in context.view.by_ordinal.items()
        if ordinal >= action.replicas
    )
    return foreign_member_problem(context) or next(needed, None)


def foreign_member_problem(context: Context) -> Decision | None:
    """Wait for a person if a member has no pod in this cluster."""
    for member in context.view.foreign_members:
        urls = ", ".join(member.peer_urls)
        member_id = hex_id(member.id)
        name = f" ({member.name})" if member.name else ""
        return wait(
            f"member {member_id}{name} at {urls} runs in none of this cluster's pods, so the operator "
            "removes nothing",
            Remedy("If it does not belong here", f"etcdctl member remove {member_id}"),
            reason=Reason.FOREIGN_MEMBER,
        )
    return None


def _url_problem(context: Context, url: str, pod_name: str) -> Decision | None:
    """The members refuse a peer URL that one of them already has."""
    membership = context.view.membership
    everyone = (*membership.members, *membership.readers) if membership else ()
    holder = next((member for member in everyone if url in member.peer_urls), None)
    if holder is None:
        return None
    member_id = hex_id(holder.id)
    ordinal = context.view.ordinal(holder.id)
    problem = f"{pod_name} needs the peer URL {url}, but member {member_id} has it"
    if ordinal is None:
        return wait(
            problem, Remedy("If that member does not belong here", f"etcdctl member remove {member_id}")
        )
    return wait(
        f"{problem}. That member runs in {context.pod_name(ordinal)}",
        Remedy(
            "To correct its URL", f"etcdctl member update {member_id} --peer-urls={context.peer_url(ordinal)}"
        ),
    )


def _claim_problem(context: Context, action: DeleteClaim) -> Decision | None:
    claim = next(claim for claim in context.observed.claims if claim.uid == action.uid)
    if claim.member_id in context.view.member_ids:
        member_id = claim.member_id
        ordinal = context.view.ordinal(claim.member_id)
        if ordinal != claim.ordinal:
            return wait(
                f"PVC {claim.name} is annotated with member {hex_id(member_id or 0)}, which runs elsewhere",
                by_deleting(context.observed, "If its data is not needed", f"pvc {claim.name}"),
            )
    member = context.view.by_ordinal.get(claim.ordinal)
    if member is not None and member.has_started:
        return wait(f"PVC {claim.name} can't be deleted: member {hex_id(member.id)} needs it")
    return None


def _pod_problem(context: Context, action: DeletePod) -> Decision | None:
    pod = next(pod for pod in context.observed.pods if pod.uid == action.uid)
    if context.mode is Mode.RECOVERING or not holds_deleted_volume(context.observed, context.view, pod):
        return None
    return wait(f"pod {pod.name} can't be restarted: its PVC was deleted, and would disappear with the pod")
