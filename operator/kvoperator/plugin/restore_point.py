"""Checks a point in a cluster's archive before a restore begins."""

import time
from contextlib import suppress
from datetime import UTC, datetime

from kvtools.ctl.session import CommandFailedError

from kvoperator.model.backup import ARCHIVER_CONTAINER, archiver_name
from kvoperator.model.conditions import ConditionType
from kvoperator.model.restore import age_text, in_gap, json_object
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import Json, KubectlError
from kvoperator.plugin.waiting import note

__all__ = ["agent_command", "check_point", "planned_archive", "point_of", "with_age"]


def point_of(moment_ms: int | None, revision: int | None) -> Json:
    if moment_ms is None:
        return {"revision": revision} if revision else {}
    in_utc = datetime.fromtimestamp(moment_ms / 1000, UTC)
    return {"time": in_utc.isoformat(timespec="milliseconds").replace("+00:00", "Z")}


def with_age(moment: str) -> str:
    return f"{moment}, {age_text(time.time() - from_timestamp(moment))} ago"


def agent_command(archiver_pod: Json, name: str, *flags: str) -> list[str]:
    """Another command of the agent, with the archiver's store, and its flags that begin like ``flags``."""
    archiver = next(one for one in archiver_pod["spec"]["containers"] if one["name"] == ARCHIVER_CONTAINER)
    shared = ("--target=", "--s3-", "--store-", *flags)
    args = (flag.replace("$$", "$") for flag in archiver["args"] if flag.startswith(shared))
    return [*archiver["command"][:-1], name, *args]


def planned_archive(source: Cluster, point: Json, name: str | None) -> str | None:
    """The name of the archive that contains the point; None if that can't be determined.

    This runs the restore planner in the archiver's pod, which can reach the backup target, and prints its
    warnings. Raises CommandFailedError if the planner rejects the point.
    """
    pod = f"{archiver_name(source.name)}-0"
    answer = {}
    chosen = {"time": point.get("time"), "revision": point.get("revision"), "history": name}
    with suppress(KubectlError):
        command = agent_command(
            json_object(source.kubectl.run("get", "pod", pod, "-o", "json")), "plan", "--cluster-id="
        )
        command += [f"--{flag}={value}" for flag, value in chosen.items() if value]
        answer = json_object(source.kubectl.run("exec", pod, "-c", ARCHIVER_CONTAINER, "--", *command))
    if "refusal" in answer:
        raise CommandFailedError(answer["refusal"])
    for warning in answer.get("warnings", ()) if answer else [f"{pod} could not be asked to check the point"]:
        note(f"Warning: {warning}.")
    return answer.get("archive")


def check_point(source: Cluster, point: Json, generation: int | None) -> None:
    """Say how old the point is. Raises CommandFailedError if the archive can't have it."""
    backup = source.status("backup") or {}
    newest = backup.get("generation", 1)
    moment_s = from_timestamp(point.get("time"))
    if moment_s:
        note(f"The point to restore is {with_age(point['time'])}.")
    if generation not in (None, newest):
        return
    if not point and generation is None and newest > 1:
        raise CommandFailedError(
            f"the cluster has had {newest} timelines, so its latest state is ambiguous. Choose one with "
            f"--generation; {newest} is the present one. "
            f"To see all: {source.command(f'backup list -c {source.name}')}"
        )
    if not moment_s and "latestTime" in backup:
        end = f"revision {backup.get('latestRevision')} of {with_age(backup['latestTime'])}"
        note(f"The archive was last seen to end at {end}.")
    if not point and not source.holds(ConditionType.BACKUP_READY):
        problem = source.condition(ConditionType.BACKUP_READY).get(
            "message", "the operator has not reported on them"
        )
        why = f"backups are not known to work: {as_quoted(problem)}"
        note(f"Warning: later writes may be missing, because {why}")
    if problem := in_gap(backup, point.get("time")):
        raise CommandFailedError(problem)
