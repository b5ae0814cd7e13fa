"""Updates the members' peer URLs during a TLS change, and waits between the steps of that change.

`transport` chooses each step, and `rollout` restarts the pods for it.
"""

from dataclasses import replace

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.transport import present_transports
from kvoperator.cluster.plan.steps.evidence import foreign_member_problem
from kvoperator.manifests.tls import schemes
from kvoperator.model.actions import UpdateMember
from kvoperator.model.conditions import Reason

__all__ = ["change_scheme", "wait_for_next_step"]


def change_scheme(context: Context) -> Decision | None:
    """Switch each member's peer URL between http and https, once all pods serve the new scheme."""
    transports = present_transports(context.observed)
    for ordinal, member in context.view.by_ordinal.items():
        name, url = context.pod_name(ordinal), context.peer_url(ordinal)
        scheme = url.partition(":")[0]
        is_served = bool(transports) and all(scheme in schemes(transport.peer) for transport in transports)
        if is_served and not all(peer_url.startswith(f"{scheme}:") for peer_url in member.peer_urls):
            action = UpdateMember(member_id=member.id, pod_name=name, before=member.peer_urls, peer_url=url)
            return act(action, f"changing TLS: moving {name} to {url}", reason=Reason.ROLLING_OUT)
    return None


def wait_for_next_step(context: Context) -> Decision | None:
    pending = context.spec.transport.pending
    if pending and (problem := foreign_member_problem(context)):
        # The peer URL of a member outside this cluster's pods may be what blocks the change.
        return replace(
            problem, message=f"{pending}; {problem.message}", reason=Reason.ROLLING_OUT, operation=None
        )
    return wait(pending, reason=Reason.ROLLING_OUT, operation=None) if pending else None
