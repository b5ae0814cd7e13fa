"""The stores that the console is tested with."""

from collections.abc import Callable

import pytest
from kvtest.processes import ClusterProcesses
from kvtest.programs import program

ETCD = program("etcd")
needs_etcd = pytest.mark.skipif(not ETCD, reason="no etcd: `tests/kube/kube build` makes one")
#: These run on etcd by default, and the other tests only nightly.
ALWAYS_ON_ETCD = ("test_listings_and_scans", "test_a_write_needs", "test_the_tree_outlasts")


def pytest_itemcollected(item: pytest.Item) -> None:
    if (
        "[etcd" in item.name
        and "new_cluster" in item.fixturenames
        and not item.name.startswith(ALWAYS_ON_ETCD)
    ):
        item.add_marker(pytest.mark.nightly)


@pytest.fixture(scope="module", params=["kvcluster", pytest.param("etcd", marks=needs_etcd)])
def new_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Callable[..., ClusterProcesses]:
    """Makes a cluster of kvnode, and in a second run one of etcd."""
    command = [ETCD] if request.param == "etcd" else None
    return lambda size=1, **options: ClusterProcesses(
        tmp_path_factory.mktemp(request.param), size, command=command, **options
    )


@pytest.fixture
def has_times(cluster: ClusterProcesses) -> bool:
    return cluster[0].command != (ETCD,)
