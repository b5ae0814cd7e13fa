"""The first steps after an edit of `spec.storage`: the template for new claims, then growth in place.

Volumes that can't be resized in place are replaced by `new_volumes`.
"""

from kvoperator.cluster.plan.decision import Context, Decision, act
from kvoperator.model.actions import DeleteObject, ResizeClaim
from kvoperator.model.causes import means_not_expandable
from kvoperator.model.conditions import Reason
from kvoperator.model.quantity import quantity_text
from kvoperator.model.storage import VolumeAction

__all__ = ["replace_template", "resize_volumes"]


def replace_template(context: Context) -> Decision | None:
    """Delete the StatefulSet if its claim template is no longer right.

    A claim template can't be changed. The pods keep running without their StatefulSet; the next pass creates
    a new one, which takes them over.
    """
    workload = context.observed.workload
    if workload is None or not context.storage.is_template_outdated:
        return None
    action = DeleteObject(
        kind="StatefulSet", name=context.observed.name, uid=workload.uid, keeps_dependents=True
    )
    if workload.claim_metadata != context.spec.common_metadata:
        return act(action, "new volumes will have the keys of spec.commonMetadata")
    return act(action, "new volumes will match spec.storage", reason=Reason.RESIZING)


def resize_volumes(context: Context) -> Decision | None:
    spec = context.spec
    for claim in context.own_claims:
        treatment, size_bytes, _ = context.storage.changes[claim.ordinal]
        if (
            treatment is VolumeAction.GROW
            and claim.requested_bytes != size_bytes
            and claim.phase == "Bound"
            and not claim.is_terminating
            and not means_not_expandable(claim.resize_refusal)
        ):
            size = spec.storage_size if size_bytes == spec.storage_bytes else quantity_text(size_bytes)
            action = ResizeClaim(name=claim.name, uid=claim.uid, size=size)
            if not context.is_backing_off(action):
                return act(action, f"resizing PVC {claim.name}", reason=Reason.RESIZING)
    return None
