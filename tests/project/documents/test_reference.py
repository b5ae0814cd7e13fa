"""The reference pages match the code."""

import re

import pytest
import reference
from kvnode.server.errors import ExitCode
from kvtest.documents import ROOT


@pytest.mark.costly
def test_the_generated_pages_are_up_to_date() -> None:
    pages = reference.pages().items()
    outdated = [name for name, page in pages if (reference.FOLDER / name).read_text() != page]
    assert outdated == [], "run `make reference`"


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
