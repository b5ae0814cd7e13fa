"""Fixtures with real clusters.

pytest loads this plugin in every run, so imports are deferred until a fixture is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, nullcontext
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from kvclient.sync import Client

    from kvtools.local import LocalCluster
    from kvtools.pytest_plugin.pool import Pool

__all__ = [
    "kvcluster",
    "kvcluster_client",
    "kvcluster_env",
    "kvcluster_module",
    "kvcluster_session",
    "kvcluster_trio",
]

# The pool of a run that has needed a cluster before its first fixture.
_early_pools: dict[pytest.Config, Pool] = {}


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """If all tests use ``kvcluster_env``, set it up before conftest.py or a test imports the program."""
    if "kvcluster_env" in early_config.getini("usefixtures"):
        from kvtools.pytest_plugin.environment import point_at
        from kvtools.pytest_plugin.pool import Pool

        pool = _early_pools[early_config] = Pool()
        early_config.add_cleanup(lambda: _early_pools.pop(early_config).close())
        patch = pytest.MonkeyPatch()
        early_config.add_cleanup(patch.undo)
        cluster = pool.take(1)
        pool.keep_addresses(cluster)
        point_at(cluster, patch)


@pytest.fixture
def kvcluster(_kvcluster_pool: Pool) -> Iterator[LocalCluster]:
    """An empty cluster of one member.  Any etcd client can use its ``endpoints``."""
    yield from _kvcluster_pool.lend(1)


@pytest.fixture
def kvcluster_trio(_kvcluster_pool: Pool) -> Iterator[LocalCluster]:
    """An empty cluster of three members, which the test may kill, freeze and restart."""
    yield from _kvcluster_pool.lend(3)


@pytest.fixture
def kvcluster_client(kvcluster: LocalCluster) -> Client:
    """A synchronous client of the fixture ``kvcluster``."""
    return kvcluster.client()


@pytest.fixture
def kvcluster_env(request: pytest.FixtureRequest, _kvcluster_pool: Pool) -> Iterator[LocalCluster]:
    """Point ``Client.from_env()`` and kvctl at the test's cluster, whatever the shell or a Secret says.

    That is ``kvcluster``, unless the test has another of the cluster fixtures.
    """
    from kvtools.pytest_plugin.environment import point_at, refuse_other_clients

    names = ("kvcluster_trio", "kvcluster", "kvcluster_module", "kvcluster_session")
    cluster = request.getfixturevalue(next(filter(request.fixturenames.__contains__, names), "kvcluster"))
    refuse_other_clients(cluster)
    _kvcluster_pool.keep_addresses(cluster)
    with pytest.MonkeyPatch.context() as patch:
        point_at(cluster, patch)
        yield cluster


@pytest.fixture(scope="module")
def kvcluster_module() -> Iterator[LocalCluster]:
    """A cluster of one member that keeps its keys and clients for all tests of a module."""
    from kvtools.pytest_plugin.pool import new_cluster

    with new_cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def kvcluster_session() -> Iterator[LocalCluster]:
    """A cluster of one member that keeps its keys and clients for the whole test run."""
    from kvtools.pytest_plugin.pool import new_cluster

    with new_cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def _kvcluster_pool(pytestconfig: pytest.Config) -> Iterator[Pool]:
    from kvtools.pytest_plugin.pool import Pool

    early = _early_pools.get(pytestconfig)
    with nullcontext(early) if early else closing(Pool()) as pool:
        yield pool
