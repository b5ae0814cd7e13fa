"""dist has no half-written, outdated or stray file. A small repository stands for the checkout."""

from collections.abc import Callable
from pathlib import Path

import pytest
import yaml
from release import plugin, sources
from release.__main__ import PARTS, build, main
from release.settings import Release, own_architecture
from release.tools import ReleaseError, run, sha256

pytestmark = pytest.mark.outside


@pytest.fixture
def source(need: Callable[[str], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only file that git tracks."""
    root = tmp_path / "checkout"
    (root / "node").mkdir(parents=True)
    (root / "node/member.py").write_text("first")
    run(need("git"), "init", cwd=root)
    run("git", "add", ".", cwd=root)
    monkeypatch.setattr(sources, "ROOT", root)
    return root / "node/member.py"


@pytest.fixture
def release(source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Release:
    """Has a plugin, which is only the packed sources, and its manifest."""
    monkeypatch.setitem(PARTS, "plugin", lambda release: plugin.pack(release, source.parent))
    release = Release(dist=tmp_path / "dist", work=tmp_path)
    build(release, ["plugin", "krew"])
    return release


def test_files_of_other_sources_are_neither_continued_nor_published(
    release: Release, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.write_text("second")
    monkeypatch.setenv("PARTS", "krew")
    monkeypatch.setenv("REGISTRY", "localhost:1")
    for command in ("build", "publish"):
        with pytest.raises(SystemExit, match="was built from other sources"):
            main([command], release.dist)
    for file in release.files():  # as `rm dist/*` does
        file.unlink()
    build(release, ["plugin"])


def test_an_edit_during_the_build_fails_it(
    release: Release, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(PARTS, "krew", lambda _: source.write_text("second"))
    with pytest.raises(ReleaseError, match="was built from other sources"):
        build(release, ["krew"])
    assert not (release.dist / "SHA256SUMS").exists()


def test_a_build_that_stops_halfway_leaves_the_earlier_archive(release: Release, source: Path) -> None:
    whole = sha256(release.plugin_archive(own_architecture()))
    source.with_name("unreadable").symlink_to("nowhere")
    with pytest.raises(FileNotFoundError):
        build(release, ["plugin"])
    build(release, ["krew"])
    (platform,) = yaml.safe_load((release.dist / "kv.yaml").read_text())["spec"]["platforms"]
    assert platform["sha256"] == whole


def test_a_new_archive_removes_what_described_the_earlier_one(release: Release) -> None:
    archive = release.plugin_archive(own_architecture())
    archive.with_name(archive.name.replace(".tar.gz", ".spdx.json")).touch()
    build(release, ["plugin"])
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=release.dist) == f"{archive.name}: OK\n"


def test_an_untracked_file_is_left_out_or_refused(source: Path, tmp_path: Path) -> None:
    sources.refuse_untracked()
    source.with_name("passwords.py").touch()
    assert [file.name for file in sources.copy(tmp_path / "copy", "node").rglob("*.py")] == [source.name]
    with pytest.raises(ReleaseError, match=r"git doesn't track node/passwords\.py"):
        sources.refuse_untracked()
