"""The guide to monitoring, beside the real Prometheus operator. A healthy cluster raises no alert."""

import time
from collections.abc import Iterator
from functools import partial

import pytest
import yaml
from kvtest.documents import ROOT
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually, run
from kvtest.e2e.monitoring import Prometheus, running_monitoring
from kvtest.e2e.production import install_production
from kvtest.e2e.release import Release
from kvtest.e2e.s3 import S3Server
from kvtest.e2e.snapshots import finished_status, request_snapshot
from kvtest.e2e.tutorial import image_values
from kvtest.helm import guide_blocks

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

NAMESPACE = "e2e-monitored"
STEP_S = 400
ALERTS = yaml.safe_load((ROOT / "charts/kvcluster/files/alerts.yaml").read_text())


@pytest.fixture
def prometheus(release: Release, environment, tmp_path) -> Iterator[Prometheus]:
    if environment.lab is None:
        pytest.skip("only the lab can build the image of Prometheus")
    with running_monitoring(environment.lab, environment.host_address, NAMESPACE, tmp_path) as running:
        (values,), (command,) = guide_blocks("monitor.md"), guide_blocks("monitor.md", "sh")
        (tmp_path / "kvcluster-values.yaml").write_text(yaml.safe_dump(image_values(release)) + values)
        (tmp_path / "charts").symlink_to(ROOT / "charts")
        run(("bash", "-ec", f"cd '{tmp_path}'\n{command}"), timeout_s=STEP_S)
        try:
            yield running
        finally:
            release.install()


@pytest.mark.timeout(2400)
def test_no_alert_stays(prometheus: Prometheus, bucket, timeline, tmp_path):
    def wait_until_quiet(members: int) -> None:
        def scraped() -> set[str]:
            return {one["pod"] for one in prometheus.query(f'up{{namespace="{NAMESPACE}"}} == 1')}

        if members:
            prod.wait_settled(members, STEP_S)
        # A cluster that has just woken is Ready before its backup has caught up.
        columns = {"AllGood", "<30s"} if members else {"Hibernated"}
        shown = partial(kubernetes.kubectl, "get", "kvcluster", "prod")
        eventually(f"the status shows {columns}", lambda: columns <= set(shown().split()), STEP_S)
        wanted = {f"prod-{number}" for number in range(members)}
        eventually(f"Prometheus scrapes {wanted}", lambda: scraped() == wanted, STEP_S)
        # The operator's metrics must be newer than the change, or no alert could be pending yet.
        since_s = time.time()
        fresh = f"timestamp(kvoperator_is_leader) > {since_s} and kvoperator_is_leader == 1"
        eventually("the operator is scraped again", lambda: prometheus.query(fresh), STEP_S)
        try:
            eventually("no alert is pending", lambda: not prometheus.alerts(), STEP_S)
        finally:
            print(prometheus.query("ALERTS"))

    with own_namespace(NAMESPACE, bucket) as kubernetes:
        prod = Cluster(kubernetes=kubernetes, name="prod")
        with timeline.step("monitoring: production.yaml"):
            install_production(kubernetes, bucket, tmp_path)
            eventually(
                "the guide's query has a result", lambda: prometheus.query("kvoperator_is_leader"), STEP_S
            )
            ours = {rule["alert"]: "ok" for group in ALERTS["groups"] for rule in group["rules"]}
            eventually("all rules run", lambda: ours.items() <= prometheus.rule_health().items(), STEP_S)
            wait_until_quiet(3)
        with timeline.step("... a snapshot fails, and is repeated"):
            target = {"s3": bucket | {"bucket": "late"}}
            request_snapshot(kubernetes, "early", cluster="prod", target=target)
            assert finished_status(kubernetes, "early", STEP_S)["phase"] == "Failed"
            eventually("the failure is pending", lambda: "JobFailed" in prometheus.alerts(), STEP_S)
            S3Server(url=bucket["endpoint"], region=bucket["region"]).create_bucket("late")
            request_snapshot(kubernetes, "again", cluster="prod", target=target)
            assert finished_status(kubernetes, "again", STEP_S)["phase"] == "Succeeded"
            wait_until_quiet(3)
        with timeline.step("... scaling in and out"):
            prod.scale(1)
            prod.wait_settled(1, STEP_S)
            prod.scale(3)
            wait_until_quiet(3)
        for is_hibernated, members in ((True, 0), (False, 3)):
            with timeline.step(f"... hibernated: {is_hibernated}"):
                kubernetes.patch("kvcluster", "prod", {"spec": {"hibernated": is_hibernated}})
                wait_until_quiet(members)
