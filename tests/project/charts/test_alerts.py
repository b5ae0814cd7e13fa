"""promtool plays a fault for each alert of the chart, and events that must cause none.

Each case changes some series of a healthy cluster, with one value a minute. It lists all alerts that fire.
Cases run side by side as clusters in one Prometheus, which shows that none hides another's fault.
"""

import json
import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest
from kvoperator.model.follow import Stage
from kvoperator.model.status import ClusterStatus
from kvtest.helm import CHARTS, needs_helm, one, template
from kvtest.operator.archiver import BACKUP
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import lose_node, settled, turns
from kvtest.operator.site import Site
from kvtest.operator.world import World
from kvtest.prometheus import needs_prometheus

pytestmark = [needs_helm, needs_prometheus]

CLUSTER = 'namespace="apps", kvcluster="demo"'
OPERATOR = "system/release-kvcluster"
PODS = ("demo-0", "demo-1", "demo-2")
Series = Mapping[str, str | None]
"""Values in promtool's notation; a single number holds for the whole time. None removes the series."""


def members(metric: str, values: str | None, labels: str = "", pods: tuple[str, ...] = PODS) -> Series:
    return {f'{metric}{{job="{OPERATOR}-kvnode", {CLUSTER}, pod="{pod}", {labels}}}': values for pod in pods}


def first(metric: str, values: str | None, labels: str = "") -> Series:
    return members(metric, values, labels, PODS[:1])


def reader(metric: str, values: str, labels: str = "") -> Series:
    return members(metric, values, f'reader="true", {labels}', ("demo-reader-0",))


def operator(metric: str, values: str | None, labels: str = CLUSTER, pod: str = "active") -> Series:
    return {f'kvoperator_{metric}{{job="{OPERATOR}", pod="{pod}", {labels}}}': values}


def condition(name: str, status: str, values: str | None, pod: str = "active") -> Series:
    return operator("cluster_condition", values, f'{CLUSTER}, condition="{name}", status="{status}"', pod)


def durations(metric: str, limit_s: str, labels: str = "") -> Series:
    """A histogram of the first member. All durations are between half the limit and the limit."""
    counts = {str(float(limit_s) / 2): "0", limit_s: "0+60x70", "+Inf": "0+60x70"}
    buckets = (first(f"{metric}_bucket", count, f'le="{le}", {labels}') for le, count in counts.items())
    return {name: values for bucket in buckets for name, values in bucket.items()}


def handled(service: str, code: str, values: str, kind: str = "unary") -> Series:
    labels = f'grpc_service="{service}", grpc_type="{kind}", grpc_code="{code}"'
    return first("grpc_server_handled_total", values, labels)


def reported(world: World) -> Series:
    """The conditions and the count of ready pods, as the operator's own code exports them."""
    series = dict.fromkeys(name for name in HEALTHY if "kvoperator_cluster_" in name)
    for family in world.reconciler.tools.metrics.registry.collect():
        for sample in family.samples:
            if sample.name == "kvoperator_cluster_condition":
                series |= condition(sample.labels["condition"], sample.labels["status"], str(sample.value))
            elif "level" in sample.labels:
                labels = f'{CLUSTER}, level="{sample.labels["level"]}"'
                series |= operator("cluster_severity", str(sample.value), labels)
            elif sample.name.startswith("kvoperator_cluster_"):
                series |= operator(sample.name.removeprefix("kvoperator_"), str(sample.value))
    return series


HEALTHY: Series = {
    **members("up", "1"),
    **members("etcd_server_has_leader", "1"),
    **members("etcd_server_leader_changes_seen_total", "1"),
    **members("etcd_mvcc_db_total_size_in_bytes", "700"),
    **members("etcd_server_quota_backend_bytes", "1000"),
    **members("kvnode_disk_free_bytes", "900"),
    **members("kvnode_disk_reserve_bytes", "100"),
    **members("kvnode_disk_stalled", "0"),
    **members("kvnode_memory_refusals_total", "3"),
    **members("kvnode_memory_state_bytes", "700", 'part="keys"'),
    **members("kvnode_memory_state_capacity_bytes", "1000"),
    **members("kvnode_follow_lag_seconds", "0.5"),
    **members("kvnode_follow_filling", "0"),
    **handled("etcdserverpb.KV", "OK", "0+600x70"),
    **handled("etcdserverpb.KV", "Unavailable", "0+6x70"),
    **operator("is_leader", "1", ""),
    **operator("is_leader", "0", "", "standby"),
    **operator("reconcile_passes_total", "0+6x70", 'outcome="done"'),
    **operator("cluster_ready_replicas", "3"),
    **operator("cluster_backup_last_success_seconds", "1"),
    **operator("cluster_backup_next_seconds", "604800"),
    **operator("cluster_backup_lag_seconds", "4"),
    **condition("BackupReady", "False", "0"),
    **condition("Available", "True", "1"),
    **condition("Ready", "True", "1"),
    **condition("Degraded", "True", "0"),
    **condition("Degraded", "False", "1"),
}
NO_MEMBERS: Series = dict.fromkeys(name for name in HEALTHY if "-kvnode" in name)
NO_QUORUM = {**condition("Available", "True", "0"), **condition("Degraded", "False", "0")}


class Case(NamedTuple):
    series: Series
    alerts: str = ""
    """Names, each with the member's pod after a slash if the alert is about one member."""
    minute: int = 22
    """When to look. It is later than most alerts wait."""


FAULTS = {
    "KVClusterUnavailable": NO_QUORUM,
    "KVClusterNoLeader": members("etcd_server_has_leader", "0"),
    "KVClusterDegraded": {**condition("Degraded", "True", "1"), **condition("Ready", "True", "0")},
    "KVClusterNotReady": condition("Ready", "True", "0"),
    "KVClusterNeedsAttention": operator("cluster_severity", "1", f'{CLUSTER}, level="needs a person"'),
    "KVClusterNotRedundant": {**condition("Redundant", "False", "1"), **operator("cluster_voters", "3")},
    "KVClusterNotZoneRedundant": {
        **condition("ZoneRedundant", "False", "1"),
        **condition("Redundant", "True", "1"),
        **operator("cluster_zones", "2"),
    },
    "KVClusterNotChecked": operator("cluster_checked_seconds", "-421"),
    "KVClusterUpgradeStuck": condition("Upgraded", "False", "1"),
    "KVClusterLeaderChanges": members("etcd_server_leader_changes_seen_total", "0+6x70"),
    "KVClusterClientsFailing/demo-0": {
        **first("kvnode_can_serve", "0"),
        **members("etcd_debugging_mvcc_watch_stream_total", "2"),
    },
    "KVClusterRequestsFailing": handled("etcdserverpb.KV", "Unavailable", "0+60x70"),
    "KVClusterRequestsSlow": durations("grpc_server_handling_seconds", "2.5", 'grpc_method="Put"'),
    "KVClusterPeersSlow/demo-0": durations("etcd_network_peer_round_trip_time_seconds", "0.8"),
    "KVClusterMemoryShort/demo-0": first("kvnode_memory_refusals_total", "0+1x70"),
    "KVClusterMemoryNearlyFull": members("kvnode_memory_state_bytes", "100", 'part="leases"'),
    "KVClusterOutOfSpace": members("etcd_debugging_server_alarms", "1", 'alarm_type="NOSPACE"'),
    "KVClusterCorrupt": members("etcd_debugging_server_alarms", "1", 'alarm_type="CORRUPT"'),
    "KVClusterCommandSkipped/demo-0": first("kvnode_commands_skipped_total", "0 1x70"),
    "KVClusterQuotaNearlyFull": members("etcd_mvcc_db_total_size_in_bytes", "850"),
    "KVClusterPrefixNearlyFull": members("kvnode_prefix_quota_used_ratio", "0.85", 'mode="enforce"'),
    "KVClusterTenantNearlyFull": operator("tenant_quota_used_ratio", "0.85", f'{CLUSTER}, tenant="shop"'),
    "KVClusterDiskNearlyFull/demo-0": first("kvnode_disk_free_bytes", "150"),
    "KVClusterDiskSlow/demo-0": durations("etcd_disk_wal_fsync_duration_seconds", "1"),
    "KVClusterDiskStalled/demo-0": first("kvnode_disk_stalled", "1"),
    "KVClusterCertificateInvalid": condition("CertificatesValid", "False", "1"),
    "KVClusterCertificateExpiring": condition("CertificatesFresh", "False", "1"),
    "KVClusterReadersNotReady": condition("ReadersReady", "False", "1"),
    "KVClusterBackupFailing": condition("BackupReady", "False", "1"),
    "KVClusterBackupMissing": operator("cluster_backup_next_seconds", "-3601"),
    "KVClusterBackupLagging": operator("cluster_backup_lag_seconds", "301+60x70"),
    "KVClusterStandbyLagging": members("kvnode_follow_lag_seconds", "31+60x70"),
    "KVClusterSuperseded": condition("SoleWriter", "False", "1"),
    "KVClusterMetricsMissing": first("up", "0"),
    "KVOperatorDown": operator("is_leader", None, ""),
    "KVOperatorFailing": operator("reconcile_passes_total", "0+6x70", 'outcome="bug"'),
}
CASES = {
    "healthy": Case({}, minute=65),
    "idle": Case({name: "0" for name in HEALTHY if name.startswith("grpc")}),
    "no command was skipped": Case(members("kvnode_commands_skipped_total", "0")),
    "a reader has skipped a command": Case(
        reader("kvnode_commands_skipped_total", "1"), "KVClusterCommandSkipped/demo-reader-0"
    ),
    "no quota": Case(members("etcd_server_quota_backend_bytes", "0")),
    "a full disk": Case(
        first("kvnode_disk_free_bytes", "50"), "KVClusterOutOfSpace KVClusterDiskNearlyFull/demo-0"
    ),
    "no member is discovered": Case(NO_MEMBERS, "KVClusterMetricsMissing"),
    "the few calls of one member time out": Case(
        members(
            "grpc_server_handled_total",
            "0+12x70",
            'grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_code="DeadlineExceeded"',
            PODS[2:],
        ),
        "KVClusterClientsFailing/demo-2",
        minute=5,
    ),
    "a client of healthy members has too short a deadline": Case(
        {**handled("etcdserverpb.KV", "DeadlineExceeded", "0+6000x70"), **members("kvnode_can_serve", "1")},
        minute=5,
    ),
    "a member has sent its clients away": Case(
        {**first("kvnode_can_serve", "0"), **first("etcd_debugging_mvcc_watch_stream_total", "0")}
    ),
    "one member is cut off": Case(
        {**first("etcd_server_has_leader", "0"), **first("kvnode_follow_lag_seconds", "0+60x70")}
    ),
    "a reader is cut off, with an old picture of the cluster": Case(
        {
            **reader("etcd_server_has_leader", "0"),
            **reader("etcd_server_leader_changes_seen_total", "0+6x70"),
            **reader("etcd_debugging_server_alarms", "1", 'alarm_type="NOSPACE"'),
            **reader("etcd_debugging_server_alarms", "1", 'alarm_type="CORRUPT"'),
            **reader("etcd_mvcc_db_total_size_in_bytes", "1000"),
            **reader("etcd_server_quota_backend_bytes", "1000"),
        }
    ),
    "a reader doesn't stand in for a voter": Case(
        {
            **FAULTS["KVClusterNoLeader"],
            **FAULTS["KVClusterMetricsMissing"],
            **reader("etcd_server_has_leader", "1"),
            **reader("up", "1"),
        },
        "KVClusterNoLeader KVClusterMetricsMissing",
    ),
    "a standby is being filled": Case(
        {**members("kvnode_follow_filling", "1"), **members("kvnode_follow_lag_seconds", "0+60x70")}
    ),
    "a member of a lagging standby restarts": Case(
        {**FAULTS["KVClusterStandbyLagging"], **first("kvnode_follow_lag_seconds", "31+60x19 5 65 125")},
        "KVClusterStandbyLagging",
    ),
    "one member": Case({**FAULTS["KVClusterNotRedundant"], **operator("cluster_voters", "1")}),
    "one zone": Case({**FAULTS["KVClusterNotZoneRedundant"], **operator("cluster_zones", "1")}),
    "a snapshot takes long": Case(operator("cluster_backup_next_seconds", "0"), minute=65),
    "the backups of a paused cluster are old": Case(
        {
            **FAULTS["KVClusterBackupMissing"],
            **FAULTS["KVClusterBackupLagging"],
            **condition("Paused", "True", "1"),
        },
        "KVClusterBackupLagging",
        minute=65,
    ),
    "watches and locks end with errors": Case(
        {
            **handled("etcdserverpb.Watch", "Unavailable", "0+600x70", "bidi_stream"),
            **handled("v3lockpb.Lock", "DeadlineExceeded", "0+600x70"),
        }
    ),
    "clients make mistakes": Case(handled("etcdserverpb.KV", "PermissionDenied", "0+600x70")),
    "a defragmentation is slow": Case(
        durations("grpc_server_handling_seconds", "10", 'grpc_method="Defragment"')
    ),
    "a rolling restart": Case(
        members("etcd_server_leader_changes_seen_total", "7x10 8 1 2 3x20", pods=PODS[:1]), minute=20
    ),
    "a short election": Case(members("etcd_server_has_leader", "1x9 0 0 1x9"), minute=11),
    "the other operator takes over during a fault": Case(
        {
            **condition("Degraded", "True", "1x19 stale"),
            **condition("Degraded", "True", "_x21 1x9", "standby"),
            **operator("is_leader", "1x19 stale", ""),
            **operator("is_leader", "0x20 1x9", "", "standby"),
        },
        "KVClusterDegraded",
        minute=23,
    ),
    "a cluster is deleted": Case(
        {
            **{
                name: f"{value}x9 stale"
                for name, value in HEALTHY.items()
                if CLUSTER in name and "x" not in value
            },
            **condition("Available", "True", "1x8 0 stale"),
            **condition("Degraded", "False", "1x8 0 stale"),
        },
        minute=13,
    ),
}


async def cases_of_the_operator() -> dict[str, Case]:
    world = World(1, spec={})
    for _ in range(3):
        await world.operator_pass()
    cases = {
        "being created": Case({**NO_MEMBERS, **reported(world)}, minute=30),
        "never created": Case({**NO_MEMBERS, **reported(world)}, "KVClusterNotReady", 65),
    }
    world = await settled(1, tls={"managed": True}, backup=BACKUP)
    cases["settled"] = Case(reported(world), minute=65)
    world.archiver.overrides = {"errors": {"snapshot": "access denied"}, "snapshots": 0}
    await turns(world, 2)
    cases["the bucket never worked"] = Case(
        reported(world), "KVClusterBackupFailing KVClusterBackupMissing", 65
    )
    world.archiver.overrides = {"standbys": ["elsewhere/standby"]}
    await turns(world, 2)
    cases["a standby was promoted by force"] = Case(reported(world), "KVClusterSuperseded", 65)
    world.archiver.overrides = {"other_archives": {"a/1": "a/1 ends later"}, "is_restored": True}
    await turns(world, 2)
    assert world.condition("Ready")["reason"] == "NewerArchive"
    cases["older disks were put back"] = Case(reported(world), "KVClusterNeedsAttention", 65)
    world.archiver.overrides = {}
    await turns(world, 2)
    world.archiver.is_reachable = False
    await turns(world, 3, seconds=600)
    cases["the archiver hangs"] = Case(reported(world), "KVClusterBackupFailing KVClusterBackupLagging")
    world.change_spec({"hibernated": True})
    await turns(world, 20)
    assert world.condition("Hibernated")["status"] == "True"
    cases["hibernated"] = Case({**NO_MEMBERS, **reported(world)}, minute=65)

    world = await settled(1, follow=FOLLOW)
    cases["a standby"] = Case(reported(world), minute=65)
    world.follower.is_stalled = True
    world.follower.state = replace(world.follower.state, stage=Stage.FILLING)
    await turns(world, 2)
    cases["a fill never ends"] = Case(reported(world), "KVClusterNotReady", 65)

    world = Site(1, zones={"node-1": "a", "node-2": "a", "node-3": "b"})
    await world.settle()
    cases["two zones"] = Case(reported(world), "KVClusterNotZoneRedundant")

    world = await settled()
    lose_node(world, "demo-2")
    await turns(world, 3)
    cases["one node is lost"] = Case(reported(world), "KVClusterDegraded")
    lose_node(world, "demo-1")
    await turns(world, 3)
    cases["two nodes are lost"] = Case(reported(world), "KVClusterUnavailable", minute=5)
    return cases


@pytest.fixture(scope="module")
def rules() -> dict:
    values = {"crds": {"install": False}, "monitoring": {"enabled": True}}
    return one(template(CHARTS / "kvcluster", values), "PrometheusRule")["spec"]


def promtool_test(cases: Mapping[str, Case], severities: Mapping[str, str]) -> dict:
    """Each case is a cluster with the name of the case."""
    series, checks = {}, []
    for name, case in cases.items():
        cluster, firing = CLUSTER.replace("demo", name), []
        series |= {
            each.replace(CLUSTER, cluster): values for each, values in {**HEALTHY, **case.series}.items()
        }
        for alert, _, pod in (word.partition("/") for word in case.alerts.split()):
            where = 'namespace="system"' if alert.startswith("KVOperator") else cluster
            if "Tenant" in alert:
                where = f'namespace="shop", tenant="shop", kvcluster_{cluster}'
            labels = f'alertname="{alert}", alertstate="firing", severity="{severities[alert]}", pod="{pod}"'
            firing.append({"labels": "ALERTS{" + labels.replace(', pod=""', "") + f", {where}}}", "value": 1})
        query = f'ALERTS{{alertstate="firing", kvcluster=~"{name}|"}}'
        checks.append({"expr": query, "eval_time": f"{case.minute}m", "exp_samples": firing})
    inputs = [
        {"series": selector, "values": values if "x" in values else f"{values}x70"}
        for selector, values in series.items()
        if values is not None
    ]
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}


async def test_each_alert_fires_for_its_fault_and_for_nothing_else(rules: dict, tmp_path: Path) -> None:
    alerts = [rule for group in rules["groups"] for rule in group["rules"]]
    severities = {rule["alert"]: rule["labels"]["severity"] for rule in alerts}
    assert {name.partition("/")[0] for name in FAULTS} == set(severities)
    cases = CASES | await cases_of_the_operator()
    waits = {rule["alert"]: int(rule["for"].replace("1h", "60m").removesuffix("m")) for rule in alerts}
    for name, series in FAULTS.items():
        cases[name] = Case(series, name, waits[name.partition("/")[0]] + 2)
    # A group runs as long as its longest case. A case that changes the operator itself runs alone.
    groups = defaultdict(dict)
    for name, case in cases.items():
        groups[case.minute // 15 if all(CLUSTER in each for each in case.series) else name][name] = case
    tests = [promtool_test(group, severities) for group in groups.values()]
    (tmp_path / "rules.yaml").write_text(json.dumps(rules))
    (tmp_path / "tests.yaml").write_text(json.dumps({"rule_files": ["rules.yaml"], "tests": tests}))
    command = ["promtool", "test", "rules", "tests.yaml"]
    thrifty = {**os.environ, "GOGC": "400", "GOMAXPROCS": "1"}  # less CPU time for Go's garbage collector
    done = subprocess.run(command, cwd=tmp_path, env=thrifty, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_descriptions_name_only_labels_that_the_alert_has(rules: dict) -> None:
    for rule in (rule for group in rules["groups"] for rule in group["rules"]):
        kept = re.search(r" by \(([^)]*)\)", rule["expr"])
        named = re.findall(r"\$labels\.(\w+)", rule["annotations"]["description"])
        added = re.findall(r'"(\w+)", "\$1"', rule["expr"])
        assert set(named) - set(added) <= set(kept[1].split(", ") if kept else ()), rule["alert"]


async def test_a_condition_that_a_cluster_no_longer_has_is_no_longer_exported() -> None:
    world = await settled(1, tls={"managed": True})
    metrics = world.reconciler.tools.metrics
    status = ClusterStatus(observed_generation=1, replicas=0, ready_replicas=0, selector="", conditions=())
    assert any("CertificatesFresh" in name for name in reported(world))
    metrics.show("apps", "demo", status, 3)
    assert not any("condition" in name for name, value in reported(world).items() if value)
