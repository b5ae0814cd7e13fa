"""Fixtures with real clusters.

pytest loads this plugin in every run, so imports are deferred until a fixture is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from kvclient.sync import Client

    from kvtools.local import LocalCluster
    from kvtools.pytest_plugin.pool import Pool

__all__ = ["kvcluster", "kvcluster_client", "kvcluster_module", "kvcluster_session", "kvcluster_trio"]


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
def _kvcluster_pool() -> Iterator[Pool]:
    from kvtools.pytest_plugin.pool import Pool

    with closing(Pool()) as pool:
        yield pool
