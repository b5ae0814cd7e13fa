"""``pytest --slice=2/4`` runs the second of four slices. A test stays in its slice when others are added."""

import argparse
import hashlib
import re

import pytest


def parse_slice(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text} is not a slice such as 2/4")
    return int(found[1]), int(found[2])


def is_in_slice(name: str, number: int, count: int) -> bool:
    return int.from_bytes(hashlib.sha256(name.encode()).digest()) % count == number - 1


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slice", type=parse_slice, metavar="K/N", help="run the Kth of N slices of the tests")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if chosen := config.getoption("slice"):
        config.hook.pytest_deselected(items=[item for item in items if not is_in_slice(item.nodeid, *chosen)])
        items[:] = [item for item in items if is_in_slice(item.nodeid, *chosen)]
