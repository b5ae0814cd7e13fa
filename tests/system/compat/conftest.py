"""Clusters of etcd and kvnode for comparisons."""

from collections.abc import Iterator

import pytest
from kvtest.etcdctl import Side, Sides, on_both, two_sides
from kvtest.programs import program


@pytest.fixture(scope="session")
def etcdctl() -> str:
    path = program("etcdctl")
    if path is None:
        pytest.skip("no etcdctl: `tests/tools/kube/kube build` makes one, or KVTEST_ETCDCTL names one")
    return path


@pytest.fixture(scope="session")
def etcd() -> str:
    path = program("etcd")
    if path is None:
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes one, or KVTEST_ETCD names one")
    return path


@pytest.fixture(scope="session")
def sides(etcdctl: str, etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    """Three members each. Every test does the same with both, so their revisions stay equal."""
    with two_sides(tmp_path_factory.mktemp("three"), 3, etcdctl=etcdctl, etcd=etcd) as sides:
        yield sides


@pytest.fixture
def prepared(sides: Sides) -> Sides:
    """Three members each with an empty key range ``c/``, no lease, m1 as leader, and the same revision."""

    def clear(side: Side) -> int:
        side.run("del c/ --prefix")
        for lease in side.run("lease list")[1].splitlines()[1:]:
            side.run(f"lease revoke {lease}")
        side.prepare()
        return int(side.names["rev"])

    revisions = on_both(sides, clear)
    # A failed test may have left different revisions. The next test must not fail because of that.
    for side, revision in zip(sides, revisions, strict=True):
        for _ in range(revision, max(revisions)):
            side.run("put filler v")
        side.note_revision()
    return sides
