"""Planned work fails no request, even of a client that connects anew each time and never retries."""

from collections.abc import Iterator
from uuid import uuid4

import pytest
from kvtest.e2e.application import Application
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually

pytestmark = pytest.mark.nightly


@pytest.fixture
def application(settled: Cluster, environment) -> Iterator[Application]:
    application = Application(settled.kubernetes, environment.node_image, settled.endpoint)
    application.start()
    yield application
    application.stop()


def restart(cluster: Cluster) -> None:
    pods = cluster.pod_uids()
    cluster.annotate("restartedAt", uuid4().hex)
    eventually("all pods are new", lambda: not pods & cluster.pod_uids(), 240)
    cluster.wait_settled(3, 120)


def test_three_rolling_restarts_and_a_replacement(
    settled: Cluster, application: Application, tools, timeline
):
    with timeline.step("three rolling restarts") as notes:
        for _ in range(3):
            restart(settled)
        application.check(notes)
    with timeline.step("... and the leader is replaced") as notes:
        leader, before = settled.leader(), settled.member_ids()
        settled.annotate("replace-member", f"{leader}/{uuid4().hex}")
        eventually(
            "it has a new ID", lambda: settled.member_ids().get(leader) not in (None, before[leader]), 240
        )
        settled.wait_settled(3, 180)
        found = application.check(notes)
    assert (found["failed"], application.restarts()) == (0, 0), found["error"]
