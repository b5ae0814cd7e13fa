"""Finds a member's data directory from its command line."""

from os.path import exists, isdir, realpath
from pathlib import Path

from kvnode.cli.flags import FLAGS, CommandLine, FlagError

__all__ = ["data_dir_of", "has_data", "holds_data", "with_default_data_dir"]


def data_dir_of(line: CommandLine) -> Path:
    """Return the data directory, which is named after the member by default."""
    given = line.values["data-dir"]
    return Path(f"{line.values['name']}.kvnode" if given == FLAGS["data-dir"].default else given)


def has_data(line: CommandLine) -> bool:
    """Whether the member has started before, or was restored."""
    from kvnode.storage.directory.layout import IDENTITY, DataPaths  # slow, and --help doesn't need it

    try:
        return DataPaths.of(data_dir_of(line)).entry(IDENTITY).exists()
    except OSError:
        return False  # opening the directory reports the cause


def holds_data(path: Path) -> bool:
    """Whether a member of kvcluster or of etcd has left data there, even incomplete data."""
    return exists(path / "identity.json") or exists(path / "founded") or isdir(path / "member/snap")


def with_default_data_dir(line: CommandLine, *, is_called_etcd: bool) -> CommandLine:
    """Without ``--data-dir``, prefer etcd's default if it has the data: ``etcdutl`` restores into it.

    Raises:
        FlagError: Both defaults have a member's data.
    """
    if line.values["data-dir"] != FLAGS["data-dir"].default:
        return line
    ours, etcds = data_dir_of(line), Path(f"{line.values['name']}.etcd")
    as_etcd = line._replace(values={**line.values, "data-dir": str(etcds)})
    if not holds_data(ours):
        return as_etcd if holds_data(etcds) or (is_called_etcd and not exists(ours)) else line
    # etcd's own files may still be there after a move, and are no reason to stop.
    if has_data(as_etcd) and realpath(ours) != realpath(etcds):
        raise FlagError(f"there is data in {etcds} and {ours}; name the right directory with --data-dir")
    return line
