"""Of two operators only one acts, and without a change they only confirm the status now and then."""

import json
import time
from collections.abc import Callable

import pytest
from kvoperator.model.risk import STATUS_REFRESH_S
from kvoperator.model.status import from_timestamp
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, eventually
from kvtest.e2e.release import Release
from kvtest.e2e.timeline import Timeline
from kvtest.effort import IS_THOROUGH, effort

pytestmark = [pytest.mark.alone, pytest.mark.usefixtures("demo_at_rest")]

CHILDREN = "kvcluster,statefulset,pod,pvc,service,poddisruptionbudget,networkpolicy,serviceaccount,configmap"
QUIET_S = 40 if IS_THOROUGH else 20
"""A new operator makes a pass at once, and then one every 15 s."""
ATTEMPTS = 3


@pytest.fixture(scope="module")
def demo_at_rest(settled: Cluster) -> None:
    _wait_at_rest(settled)


def test_one_of_two_operators_holds_the_lease(release: Release):
    assert len(release.operators()) == 2
    assert release.holder() in release.operators()


def test_the_other_operator_takes_over_when_one_is_killed(
    demo: Cluster, release: Release, timeline: Timeline
):
    def kill() -> None:
        holder = release.holder()
        with timeline.step("acting operator killed, the other acts"):
            release.kill_operators(holder)
            eventually("another operator acts", lambda: release.holder() not in (holder, ""), 60)

    _assert_no_writes(demo, kill, effort(40))  # the next test watches a new operator for the whole time


def test_restarted_operators_change_nothing(demo: Cluster, release: Release, timeline: Timeline):
    def restart() -> None:
        names = release.operators()
        with timeline.step("both operators restarted, one acts"):
            release.restart()
            eventually("a new operator acts", lambda: release.holder() not in (*names, ""), 60)

    _assert_no_writes(demo, restart, QUIET_S)


def _assert_no_writes(cluster: Cluster, act: Callable[[], None], seconds: int) -> None:
    """Check that nothing is written during ``act``, and for ``seconds`` after it.

    On a busy machine, members may hold an election at any time, and the status must then show the new term.
    Such an attempt proves nothing, and is repeated.
    """
    for _ in range(ATTEMPTS):
        status, term, before = cluster.resource()["status"], _term(cluster), _versions(cluster)
        act()
        events = _watch(cluster, seconds)
        written = dict(before.items() ^ _versions(cluster).items())
        if not written and not events:
            return
        is_one_write = written.keys() == {f"KVCluster/{cluster.name}"} and len(events.splitlines()) <= 1
        if is_one_write and _is_confirmation(status, cluster.resource()["status"]):
            return
        what = f"an election explains the writes to {sorted(written)}: {events}"
        eventually(what, lambda: _term(cluster) > term, 30)  # noqa: B023 - called at once
        cluster.wait_settled(3, 120)
        _wait_at_rest(cluster)
    pytest.fail(f"the members held an election in each of {ATTEMPTS} attempts")


def _is_confirmation(before: JsonObject, after: JsonObject) -> bool:
    age_s = from_timestamp(after["checkTime"]) - from_timestamp(before["checkTime"])
    return age_s >= STATUS_REFRESH_S and after == before | {"checkTime": after["checkTime"]}


def _wait_at_rest(cluster: Cluster) -> None:
    """Kubernetes goes on for a moment after the cluster is Ready: it removes claims, and counts pods."""

    def is_at_rest() -> bool:
        before = _versions(cluster)
        time.sleep(3)
        is_leaving = any("deletionTimestamp" in one["metadata"] for one in cluster.kubernetes.list(CHILDREN))
        return not is_leaving and _versions(cluster) == before

    eventually("nothing changes any more", is_at_rest, 120)


def _term(cluster: Cluster) -> int:
    """Return the leader's term according to the status, or 0 during an election."""
    return cluster.resource()["status"].get("leader", {}).get("term", 0)


def _versions(cluster: Cluster) -> dict[str, str]:
    """Return the resourceVersion of the cluster and its objects. Any write or restart changes one."""
    return {
        f"{item['kind']}/{item['metadata']['name']}": item["metadata"]["resourceVersion"]
        for item in cluster.kubernetes.list(CHILDREN)
    }


def _watch(cluster: Cluster, seconds: int) -> str:
    """Watch the KVCluster for ``seconds``, and return the events."""
    path = f"/apis/kvcluster.dev/v1beta1/namespaces/{cluster.kubernetes.namespace}/kvclusters"
    # The version of the object itself may be too old for a watch.
    version = json.loads(cluster.kubernetes.kubectl("get", "--raw", path))["metadata"]["resourceVersion"]
    path += f"?watch=1&resourceVersion={version}&timeoutSeconds={seconds}"
    path += f"&fieldSelector=metadata.name={cluster.name}"
    return cluster.kubernetes.kubectl("get", "--raw", path, timeout_s=seconds + 30)
