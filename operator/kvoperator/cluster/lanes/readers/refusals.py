"""Why the members refuse to add a reader. An annotation of its pod keeps that as "reason: message".

A reader is a member that never votes. The first one raises the cluster's feature level, which rules out a
rollback to 0.1.0. So the members refuse it until all voters have run for a while: the delay.
"""

from typing import Final

from kvnode.status import ReasonCode

from kvoperator.cluster.lanes.readers.plan import AddReader
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import MemberRefusedError, MemberTooOldError
from kvoperator.model.conditions import Reason
from kvoperator.model.old_releases import find_reason
from kvoperator.model.status import to_timestamp

__all__ = ["delay_in", "read_refusal", "refusal_text"]

_TOLERANCE_S: Final = 20
"""The end of the delay varies by less than this between attempts, which may ask different members."""


def delay_in(error: MemberRefusedError) -> tuple[float, int] | None:
    """If the delay is the only reason for the refusal, return its total and its remaining seconds."""
    numbers = find_reason(ReasonCode.LEVEL_DELAY, str(error))
    return (numbers["delay_s"], int(numbers["left_s"])) if numbers else None


def refusal_text(error: MemberRefusedError | MemberTooOldError, action: AddReader, context: Context) -> str:
    if isinstance(error, MemberTooOldError):
        advice = "Set spec.version to 0.2.0 or later"
        return f"{Reason.READERS_UNSUPPORTED}: the members' image has no readers. {advice}"
    delay = delay_in(error)
    observed = context.observed
    if delay is None:
        return f"{Reason.READERS_REFUSED}: {error}"
    delay_s = delay[0]
    end_s = context.now_s + delay[1]
    length = f"{delay_s / 60:g} minutes" if delay_s > 60 and delay_s % 60 == 0 else f"{delay_s:g} s"

    def ending_at(time_s: float) -> str:
        next_minute = to_timestamp(time_s // 60 * 60 + 60)
        return (
            f"{Reason.READERS_AWAIT_ROLLBACK_WINDOW}: joins by itself at about {next_minute}, "
            f"when all voters have run for {length}. Until then an upgrade can be rolled back to version "
            "0.1.0, which the first reader makes impossible. To skip the wait: kubectl kv member add "
            f"{action.pod_name} --reader --skip-delay --peer-urls {action.peer_url} -c {observed.name} "
            f"-n {observed.namespace}"
        )

    # Keep the present text while it is right. Otherwise each attempt could change the pod and the status.
    old_text = observed.readers.refusals.get(action.pod_name, "")
    is_still_accurate = old_text in (ending_at(end_s - _TOLERANCE_S), ending_at(end_s + _TOLERANCE_S))
    return old_text if is_still_accurate else ending_at(end_s)


def read_refusal(text: str) -> tuple[Reason, str]:
    reason, _, message = text.partition(": ")
    is_known = reason in (Reason.READERS_UNSUPPORTED, Reason.READERS_AWAIT_ROLLBACK_WINDOW)
    return Reason(reason) if is_known else Reason.READERS_REFUSED, message
