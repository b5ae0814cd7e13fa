"""The reference pages match the code."""

import re
from pathlib import Path

import pytest
import reference
from kvnode.server.errors import ExitCode
from kvtest.documents import ROOT


@pytest.mark.costly
def test_the_generated_pages_are_up_to_date() -> None:
    pages = reference.pages().items()
    outdated = [name for name, page in pages if (reference.FOLDER / name).read_text() != page]
    assert outdated == [], "run `make reference`"


def test_the_crds_are_copied_into_the_chart(tmp_path: Path) -> None:
    sources, copies = tmp_path / "crds", tmp_path / "charts/kvcluster/files/crds"
    for folder, names in ((sources, ("added", "changed")), (copies, ("changed", "removed"))):
        folder.mkdir(parents=True)
        for name in names:
            (folder / f"{name}.yaml").write_text(str(folder))
    reference.copy_crds(tmp_path)
    assert {path.stem: path.read_text() for path in copies.iterdir()} == {
        "added": str(sources),
        "changed": str(sources),
    }


def test_the_page_of_exit_codes_is_complete() -> None:
    page = (reference.FOLDER / "exit-codes.md").read_text()
    of_kvnode, of_kvctl = (
        {int(code) for code in re.findall(r"^\| (\d+) \|", part, re.M)} for part in page.split("\n## ")[1:]
    )
    assert of_kvnode == {value for name, value in vars(ExitCode).items() if name.isupper()}
    sources = (path.read_text() for path in (ROOT / "node/kvtools/ctl").glob("*.py"))
    constants = {
        int(code) for text in sources for code in re.findall(r"^_?EXIT_\w+: Final = (\d+)$", text, re.M)
    }
    assert of_kvctl == constants | {0}
