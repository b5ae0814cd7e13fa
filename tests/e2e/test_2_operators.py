"""Of two operators only one acts, and without a change they write nothing."""

import json
import time

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.release import Release
from kvtest.e2e.timeline import Timeline
from kvtest.effort import IS_THOROUGH, effort

pytestmark = pytest.mark.usefixtures("demo_at_rest")

CHILDREN = "kvcluster,statefulset,pod,pvc,service,poddisruptionbudget,networkpolicy,serviceaccount,configmap"
QUIET_S = 40 if IS_THOROUGH else 20
"""A new operator makes a pass at once, and then one every 15 s."""


@pytest.fixture(scope="module")
def demo_at_rest(settled: Cluster) -> None:
    """Kubernetes goes on for a moment after the cluster is Ready: it removes claims, and counts pods."""

    def is_at_rest() -> bool:
        before = _versions(settled)
        time.sleep(3)
        is_leaving = any("deletionTimestamp" in one["metadata"] for one in settled.kubernetes.list(CHILDREN))
        return not is_leaving and _versions(settled) == before

    eventually("nothing changes any more", is_at_rest, 120)


def test_one_of_two_operators_holds_the_lease(release: Release):
    assert len(release.operators()) == 2
    assert release.holder() in release.operators()


@pytest.mark.nightly  # the next two tests end with the same check
def test_without_a_change_operators_write_nothing(demo: Cluster, timeline: Timeline):
    with timeline.step(f"{QUIET_S} s without a single write"):
        before = _versions(demo)
        _watch_for_writes(demo, QUIET_S)
        assert _versions(demo) == before


def test_the_other_operator_takes_over_when_one_is_killed(
    demo: Cluster, release: Release, timeline: Timeline
):
    before, holder = _versions(demo), release.holder()
    with timeline.step("acting operator killed, the other acts"):
        release.kill_operators(holder)
        eventually("another operator acts", lambda: release.holder() not in (holder, ""), 60)
    _watch_for_writes(demo, effort(40))  # the next test watches a new operator for the whole time
    assert _versions(demo) == before


def test_restarted_operators_change_nothing(demo: Cluster, release: Release, timeline: Timeline):
    before, names = _versions(demo), release.operators()
    with timeline.step("both operators restarted, one acts"):
        release.restart()
        eventually("a new operator acts", lambda: release.holder() not in (*names, ""), 60)
    _watch_for_writes(demo, QUIET_S)
    assert _versions(demo) == before


def _versions(cluster: Cluster) -> dict[str, str]:
    """Return the resourceVersion of the cluster and its objects. Any write or restart changes one."""
    return {
        f"{item['kind']}/{item['metadata']['name']}": item["metadata"]["resourceVersion"]
        for item in cluster.kubernetes.list(CHILDREN)
    }


def _watch_for_writes(cluster: Cluster, seconds: int) -> None:
    """Watch the KVCluster for ``seconds``. Fails if it is written."""
    path = f"/apis/kvcluster.dev/v1beta1/namespaces/{cluster.kubernetes.namespace}/kvclusters"
    # The version of the object itself may be too old for a watch.
    version = json.loads(cluster.kubernetes.kubectl("get", "--raw", path))["metadata"]["resourceVersion"]
    path += f"?watch=1&resourceVersion={version}&timeoutSeconds={seconds}"
    events = cluster.kubernetes.kubectl("get", "--raw", path, timeout_s=seconds + 30)
    assert events == ""
