"""A member keeps the data that it wrote when version 0.1.0 read its settings in another way."""

from pathlib import Path

import pytest
from kvnode.cli.assemble import assemble
from kvnode.cli.flags import read_command_line
from kvnode.cli.old_releases import keep_legacy_paths


@pytest.mark.parametrize(
    ("setting", "former", "present"),
    [
        ("name: 010", ("8", "8.kvnode"), ("010", "010.kvnode")),
        ("name: no", ("false", "false.kvnode"), ("no", "no.kvnode")),
        ("data-dir: 1.10", ("default", "1.1"), ("default", "1.10")),
        ("Data-Dir: data", ("default", "default.kvnode"), ("default", "data")),
        ("--data-dir=", ("default", "."), ("default", "default.kvnode")),
    ],
)
def test_legacy_paths_count_only_if_they_alone_find_data(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    setting: str,
    former: tuple[str, str],
    present: tuple[str, str],
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").write_text(setting)
    argument = setting if setting.startswith("--") else "--config-file=file"

    def read() -> tuple[str, str, bool]:
        line = keep_legacy_paths(read_command_line((argument,), {}))
        config = assemble(line)
        return config.name, str(config.data_dir), bool(line.corrected)

    assert read() == (*present, False)
    for name, directory in (former, present):
        Path(directory).mkdir(exist_ok=True)
        Path(directory, "identity.json").touch()
        assert read() == (name, directory, (name, directory) == former)
