"""Restores a backup into an existing cluster, on the volume of its first member.

There are two steps.  `prepare` restores into a new directory beside the data directory, and saves the current
state in the backup archive.  It doesn't change the data directory, so the operator can still abort.  `swap`
then replaces the data directory with the new directory.

Both steps are idempotent, so they can be killed and retried.
"""

import json
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from kvnode.backup.detach import FinalState, final_state
from kvnode.storage.directory.identity import read_identity
from kvnode.storage.durable import sync_directory, write_file
from kvtools.backup.plan import Request, plan_restore
from kvtools.backup.succession import Archives
from kvtools.stores import Store

from kvoperator.agent.access import replace_users
from kvoperator.agent.errors import AgentError
from kvoperator.agent.restore import RestoreArguments, create_directory, mark_replaced, restore_plan
from kvoperator.model.restore import Failure

__all__ = ["prepare", "require_empty", "restore_beside_data", "swap"]


def _prepared_dir(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.prepared")


def _cluster_id_in(data_dir: Path) -> int | None:
    identity = read_identity(data_dir)
    return identity.cluster_id if identity else None


def restore_beside_data(
    arguments: RestoreArguments, restore: Callable[[RestoreArguments], dict[str, object]]
) -> dict[str, object]:
    """Run ``restore`` to make the directory for `swap`, only once for each initial cluster token.

    Later calls return the saved result. A node's restart repeats the command, perhaps after the operator has
    acted on the first result.
    """
    path = _prepared_dir(arguments.data_dir)
    token = arguments.initial_cluster_token
    record = path / "prepared.json"
    if record.exists() and (saved_result := json.loads(record.read_bytes()).get(token)):
        return dict(saved_result)
    shutil.rmtree(path, ignore_errors=True)
    result = restore(replace(arguments, data_dir=path))
    write_file(record, json.dumps({token: result}).encode())
    return result


def require_empty(data_dir: Path, member: str) -> None:
    """Refuse a volume with a database. Other files are fine: a member that waits to join leaves some."""
    if any(data_dir.glob("state-*")) or any(data_dir.glob("log/*")):
        raise AgentError(f"the volume of {member} has data", Failure.HAS_DATA)


def prepare(store: Store, request: Request, arguments: RestoreArguments, quiet_s: float) -> dict[str, object]:
    """Restore the requested point beside the data, and save the current state in the archive.

    The restored data gets the current users, unless the request allows the backup's users.
    """
    cluster_id = request.cluster_id or 0
    point = request.point
    data_dir = arguments.data_dir
    identity = read_identity(data_dir)
    if identity is None or identity.cluster_id != cluster_id:
        raise AgentError(f"{data_dir} doesn't have the data of cluster {cluster_id:x}")
    keeps_users = not point.allows_earlier_users
    arguments = replace(arguments, access=None) if keeps_users else arguments

    def restore(staging: Path) -> dict[str, object]:
        archives = Archives(store, arguments.key)
        with final_state(data_dir) as state:
            _require_writable(state)
            header = state.header
            restore_point = replace(point, allows_earlier_users=True)
            plan = plan_restore(
                replace(request, point=restore_point, present_revision=header.revision), archives.listing
            )
            archives.require_stopped(plan.history, cluster_id, quiet_s)
            result = restore_plan(plan, archives, staging, arguments)
            if keeps_users:
                replace_users(staging, state.auth)
            saved = archives.save(state.applier, header)
        mark_replaced(archives, plan, result)
        archives.mark_replaced(cluster_id, str(result["clusterID"]), header.revision)
        return {**result, "savedArchive": saved, "savedRevision": header.revision}

    return restore_beside_data(
        arguments, lambda staged_arguments: create_directory(staged_arguments, restore)
    )


def _require_writable(state: FinalState) -> None:
    """Refuse a standby, or a cluster whose writes are blocked (fenced).

    The operator checks this too, but a standby may have taken over since then.
    """
    if state.is_fenced:
        raise AgentError(
            "the cluster has a fence or a CORRUPT alarm. If a standby has taken over, both would take "
            "writes. Otherwise run `kvctl alarm disarm --fence` first"
        )
    # A user may have made this cluster a standby with `kvctl migrate`, without the operator's knowledge.
    if state.is_following:
        raise AgentError("the cluster follows another one, so both would take writes. Promote it first")


def swap(data_dir: Path, cluster_id: int) -> dict[str, object]:
    """Make the prepared directory the data. This runs again whenever the pod's node restarts."""
    prepared = _prepared_dir(data_dir)
    if _cluster_id_in(prepared) != cluster_id:
        # Nothing is prepared, so the swap should have happened already.  A missing data directory means that
        # the volume was lost since then.  Succeed in that case too, so that the member starts and reports the
        # loss.
        if _cluster_id_in(data_dir) not in (None, cluster_id):
            raise AgentError(f"the restored data of cluster {cluster_id:x} is not on this volume")
        return {"skipped": "the data was swapped before"}
    if data_dir.exists():
        shutil.rmtree(data_dir)
    prepared.rename(data_dir)
    sync_directory(data_dir.parent)
    return {"clusterID": f"{cluster_id:x}"}
