"""`kvoperator agent survey`: what a folder of archives means for a cluster that has no pod yet.

It only lists files. `kvoperator.model.survey` describes the answer, whose lists are separated by spaces.
"""

from collections.abc import Collection, Iterable
from typing import Final

from kvtools.backup.listing import History, Listing
from kvtools.backup.plan import NoBackupError, Purpose, Request, plan_restore
from kvtools.backup.succession import Archives, StillWrittenError

from kvoperator.agent.takeovers import TakeoverMarks

__all__ = ["survey", "survey_for_volumes"]

_MAX_NAMES: Final = 10
_MAX_DESCRIBED: Final = 3
"""The operator reads 1,024 characters of the answer."""


def survey(
    archives: Archives, ignored: Collection[str], restore: Request | None, quiet_s: float | None
) -> dict[str, str]:
    """For a cluster without volumes. With ``quiet_s``, first watch whether an archive still grows.

    Raises:
        BackupError: the ``restore`` would be refused, so nothing can be decided yet.
    """
    if quiet_s is not None:
        try:
            archives.require_quiet(ignored, quiet_s)
        except StillWrittenError as error:
            return {"living": str(error)}
    listing = archives.listing
    answer = {"state": archives.state(ignored)}
    others = listing.unreplaced(ignored)
    if restore is not None and (chosen := _chosen(restore, listing)) is not None:
        answer["chosen"] = chosen.name or "."
        if (protection := listing.protection(chosen.folder)) is not None:
            answer["protection"] = " ".join(protection)
        # An automatic restore has refused all that conflict with its choice.
        is_automatic = restore.purpose is Purpose.AUTOMATIC
        others = [other for other in others if not is_automatic and other.folder != chosen.folder]
    if others:
        answer["extents"] = "; ".join(map(str, others[:_MAX_DESCRIBED]))
    return answer | {"others": _names(others)}


def _chosen(restore: Request, listing: Listing) -> History | None:
    try:
        return plan_restore(restore, listing).history
    except NoBackupError:
        if restore.purpose is Purpose.AUTOMATIC:  # the cluster begins empty
            return None
        raise


def survey_for_volumes(
    listing: Listing, ignored: Collection[str], cluster_id: int, marks: TakeoverMarks
) -> dict[str, str]:
    """For a cluster that has its former volumes: the clusters that may have gone on since it stopped."""
    end_ms = max((history.end_ms for history in listing.of_cluster(cluster_id)), default=0)
    others = (
        history
        for history in listing.unreplaced(ignored)
        if history.catalog.cluster_id != cluster_id
        and (history.end_ms > end_ms or cluster_id in listing.predecessors(history.catalog.cluster_id))
    )
    standbys = marks.standbys_of({cluster_id, *listing.predecessors(cluster_id)})
    return {"others": _names(others), "standbys": " ".join(standbys[:_MAX_NAMES])}


def _names(histories: Iterable[History]) -> str:
    return " ".join(list(dict.fromkeys(history.folder for history in histories))[:_MAX_NAMES])
