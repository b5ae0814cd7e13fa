"""Finds a member's data if version 0.1.0 parsed its name or its directory settings differently.

That version read ``name: 010`` as 8, so it kept the data in ``8.kvnode``.  It also ignored keys with capital
letters, and took an empty ``--data-dir`` for the current directory.  Without this module, such a member would
start again with an empty store.
"""

from pathlib import Path

from kvnode.cli.flags import FLAGS, CommandLine

__all__ = ["data_dir_of", "has_data", "keep_legacy_paths"]

_KEYS = ("name", "data-dir", "wal-dir")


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


def keep_legacy_paths(line: CommandLine) -> CommandLine:
    """Return ``line`` with the values as 0.1.0 parsed them, if only those lead to the member's data."""
    if has_data(line):
        return line
    legacy_values = _legacy_file_values(line.config_file) if line.config_file else _legacy_flag_values(line)
    changed = {key: text for key, text in legacy_values.items() if text != line.values[key]}
    legacy_line = line._replace(
        values={**line.values, **changed},
        corrected=[
            *line.corrected,
            *(f"using {key} {text!r}, under which the data was written" for key, text in changed.items()),
        ],
    )
    return legacy_line if has_data(legacy_line) else line


def _legacy_flag_values(line: CommandLine) -> dict[str, str]:
    is_empty = "data-dir" in line.sources and line.values["data-dir"] == FLAGS["data-dir"].default
    return {"data-dir": "."} if is_empty else {}


def _legacy_file_values(path: str) -> dict[str, str]:
    import yaml

    try:
        # Only a regular file can be read twice.
        content = yaml.safe_load(Path(path).read_text(encoding="utf-8")) if Path(path).is_file() else None
    except Exception:
        return {}  # 0.1.0 would have refused this file too
    if not isinstance(content, dict):
        return {}
    legacy_values = {}
    for key in _KEYS:
        value = content.get(key)
        if isinstance(value, bool):
            legacy_values[key] = str(value).lower()
        elif isinstance(value, str | int | float | None):
            legacy_values[key] = FLAGS[key].default if value in (None, "") else str(value)
    return legacy_values
