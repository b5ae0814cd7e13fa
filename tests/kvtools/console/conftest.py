"""The stores that the console is tested with."""

from collections.abc import Callable

import pytest
from kvtest.processes import ClusterProcesses
from kvtest.programs import program

ETCDS = {"etcd": program("etcd"), "etcd37": program("etcd37")}
NO_ETCD = "no etcd: `.ci/run packages` makes one"
STORES = [
    "kvcluster",
    *(pytest.param(name, marks=pytest.mark.skipif(not path, reason=NO_ETCD)) for name, path in ETCDS.items()),
]
#: These run on etcd by default, and the other tests only nightly.
ALWAYS_ON_ETCD = (
    "test_listings_and_scans",
    "test_a_write_needs",
    "test_the_tree_outlasts",
    "test_locks_",
    "test_a_deleted_key_",
    "test_a_refused_login",
    "test_the_overview_names",
)


def pytest_itemcollected(item: pytest.Item) -> None:
    if (
        "[etcd" in item.name
        and "new_cluster" in item.fixturenames
        and not item.name.startswith(ALWAYS_ON_ETCD)
    ):
        item.add_marker(pytest.mark.nightly)


@pytest.fixture(scope="module", params=STORES)
def new_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Callable[..., ClusterProcesses]:
    """Makes a cluster of kvnode, and in further runs one of etcd 3.6 and 3.7."""
    command = [ETCDS[request.param]] if request.param in ETCDS else None
    return lambda size=1, **options: ClusterProcesses(
        tmp_path_factory.mktemp(request.param), size, command=command, **options
    )


@pytest.fixture
def has_times(cluster: ClusterProcesses) -> bool:
    return cluster[0].command not in [(path,) for path in ETCDS.values()]
