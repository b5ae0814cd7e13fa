"""kvnode starts where etcd starts, and reads the same from its flags and files."""

import pytest
from kvtest.setups import Result, Setup, all_setups, compare, programs

SETUPS = [
    pytest.param(setup, id=setup.name, marks=() if setup.is_sample else pytest.mark.nightly)
    for setup in all_setups()
]


@pytest.mark.parametrize("setup", SETUPS)
@pytest.mark.outside
def test_kvnode_does_what_etcd_does(setup: Setup) -> None:
    both = programs()
    if both is None:
        pytest.skip("no etcd, etcdctl or etcdutl: `tests/tools/kube/kube build` makes them")
    result = compare(setup, *both)
    assert not result.problem, f"{result}\n{result.logs}"


@pytest.mark.parametrize(
    ("known", "ours", "outcomes", "problem"),
    [
        ("", None, ("serves", "serves"), ""),
        ("", None, ("serves", "exits"), "unexplained difference"),
        ("a reason", None, ("serves", "exits"), ""),
        ("a reason", "exits", ("serves", "hangs"), "unexplained difference"),
        ("a reason", None, ("serves", "serves"), "the known difference is gone"),
        ("a reason", None, ("serves", OSError()), "the set-up raised an error"),
    ],
)
def test_only_an_explained_difference_passes(
    known: str, ours: object, outcomes: tuple[object, object], problem: str
) -> None:
    assert Result(Setup("name", print, known, ours), *outcomes, logs="").problem == problem
