"""log dump, state dump, hashkv: inspect a member's data directory."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from kvclient.keys import as_bytes

from kvtools.ctl.commands import KvctlCommand, LazyGroup
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.values import REVISION

__all__ = ["hashkv", "log", "state"]

_directory = click.Path(exists=True, file_okay=False, path_type=Path)

_GUARANTEE = """The member may be running.  kvctl first makes a copy of DIR, with all writes up to some
    moment during the copying.  The copy is fast and small if --scratch is on the same file system as DIR."""

log = LazyGroup("log", help="Print the Raft log in a member's data directory.")
state = LazyGroup("state", help="Print the state in a member's data directory.")


def _directory_options(command: Any) -> Any:
    command = click.option(
        "--scratch", type=_directory, help="Directory for the copy.  [default: the one for temporary files]"
    )(command)
    command = click.option("--wal-dir", type=_directory, help="The member's --wal-dir, if it has one.")(
        command
    )
    return click.argument("data_dir", metavar="DIR", type=_directory)(command)


@log.command(
    "dump",
    help=f"""Print the Raft log in DIR as JSON: one line about the log, then one for each entry.

    An entry has a term, an index, a type, the decoded requests, and a hash to compare it with the
    same entry on other members.  Keys and values are in base64, as with -w json.

    {_GUARANTEE}""",
)
@_directory_options
@click.option("--start-index", type=REVISION, default=0, help="First index to print.")
@click.option("--end-index", type=REVISION, help="Last index to print.")
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    metavar="KIND",
    help="Print only entries with a command of this kind.  Repeatable.",
)
def log_dump(
    data_dir: Path,
    wal_dir: Path | None,
    scratch: Path | None,
    start_index: int,
    end_index: int | None,
    kinds: tuple[str, ...],
) -> None:
    from kvtools.dumps import log_documents

    wanted = {kind.upper() for kind in kinds}

    def chosen() -> Iterator[dict[str, object]]:
        documents = log_documents(
            data_dir, wal_dir=wal_dir, scratch=scratch, first_index=start_index, last_index=end_index
        )
        for document in documents:
            if not wanted or document["type"] == "log" or wanted & _kinds_of(document):
                yield document

    _print(chosen())


def _kinds_of(document: dict[str, object]) -> set[str]:
    commands = document.get("commands")
    if not isinstance(commands, list):
        return {str(document["type"]).upper()}
    return {str(command["kind"]) for command in commands}


@state.command(
    "dump",
    help=f"""Print the state in DIR as JSON: one line for each member, lease, alarm, user, role and change.

    Changes of keys are in the order of their revisions and go back to the last compaction.  Keys and values
    are in base64, as with -w json.  Passwords are never printed, only whether a user has one.

    {_GUARANTEE}""",
)
@_directory_options
@click.option("--prefix", "key_prefix", default="", help="Print only changes of keys with this prefix.")
def state_dump(data_dir: Path, wal_dir: Path | None, scratch: Path | None, key_prefix: str) -> None:
    from kvtools.dumps import state_documents

    _print(state_documents(data_dir, wal_dir=wal_dir, scratch=scratch, key_prefix=as_bytes(key_prefix)))


@click.command("hashkv", cls=KvctlCommand)
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--rev", type=REVISION, default=0, help="Last revision to include.  0 means all.")
@click.option("--scratch", type=_directory, help="Directory for a temporary copy.")
def hashkv(path: Path, rev: int, scratch: Path | None) -> None:
    """Print the hash of the history in a snapshot file or data directory.

    It equals the hash from "kvctl endpoint hashkv" for a member with the same history.
    """
    from kvtools.offline import SnapshotFileError, hash_of

    try:
        result = hash_of(path, revision=rev, scratch=scratch)
    except SnapshotFileError as error:
        raise CommandFailedError(str(error)) from None
    session().printer(for_people="table").file_hash(result)


def _print(documents: Iterator[dict[str, object]]) -> None:
    from kvtools.offline import SnapshotFileError
    from kvtools.output.gojson import write_json

    try:
        for document in documents:
            write_json(document)
    except SnapshotFileError as error:
        raise CommandFailedError(str(error)) from None
