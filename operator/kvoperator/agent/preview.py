"""`kvoperator agent plan`: preview a restore. `kubectl kv` runs it in the archiver's pod."""

import time
from typing import Final

from kvtools.backup.plan import Request, plan_restore
from kvtools.backup.succession import Archives, StillWrittenError
from kvtools.changes.errors import BackupError
from kvtools.stores import Key, Store

__all__ = ["preview"]

_MAX_WAIT_S: Final = 35.0
"""A continuous archive catches up with its cluster within this time."""
_POLL_S: Final = 2.0


def preview(store: Store, request: Request, key: Key | None, quiet_s: float) -> dict[str, object]:
    """Return the name of the archive that has the requested point, or why a restore would be refused.

    If the point is past the end of an archive that is still growing, wait for the archiver to reach it.
    """
    point = request.point
    deadline_s = time.monotonic() + _MAX_WAIT_S
    while True:
        archives = Archives(store, key)
        listing = archives.listing
        try:
            plan = plan_restore(request, listing)
        except BackupError as error:
            may_arrive = any(
                0 < request.now_ms - history.end_ms < 1000 * _MAX_WAIT_S
                and (
                    (point.time_ms or 0) > history.end_ms
                    or (point.revision or 0) > history.catalog.last_revision
                )
                for history in listing.of_cluster(request.cluster_id)
            )
            if not may_arrive or time.monotonic() > deadline_s:
                return {"refusal": str(error)}
        else:
            archive = archives.archive(plan.history.folder).generation(plan.history.catalog.generation)
            if problem := archive.problem_of(plan.window.snapshot, tries_key=True):
                return {"refusal": problem}
            try:
                archives.require_stopped(plan.history, request.cluster_id or 0, quiet_s)
            except StillWrittenError as error:
                return {"refusal": str(error)}
            return {"archive": plan.history.name, "warnings": plan.warnings}
        time.sleep(_POLL_S)
