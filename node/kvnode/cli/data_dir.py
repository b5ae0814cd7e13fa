"""Finds a member's data directory from its command line."""

from pathlib import Path

from kvnode.cli.flags import FLAGS, CommandLine

__all__ = ["data_dir_of", "has_data"]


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
