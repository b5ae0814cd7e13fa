"""Compares the metrics of kvnode and etcd after the same work.

Dashboards and alerts need the same names, types and labels. Values that depend only on the work are compared.
"""

import re
import subprocess
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import pytest
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.outside

#: Metrics of etcd that kvnode does not have, and why.
WITHOUT_MEANING_HERE: Mapping[str, str] = {
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds": "a step of bbolt",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds": "a step of bbolt",
    "etcd_debugging_disk_backend_commit_write_duration_seconds": "a step of bbolt",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": "no separate step",
    "etcd_debugging_snap_save_marshalling_duration_seconds": "no v2 snapshots",
    "etcd_debugging_snap_save_total_duration_seconds": "no v2 snapshots",
    "etcd_debugging_store_expires_total": "no v2 store",
    "etcd_debugging_store_reads_total": "no v2 store",
    "etcd_debugging_store_watch_requests_total": "no v2 store",
    "etcd_debugging_store_watchers": "no v2 store",
    "etcd_debugging_store_writes_total": "no v2 store",
    "etcd_disk_wal_write_duration_seconds": "one call writes to the log and syncs it",
    "etcd_grpc_proxy_cache_hits_total": "no proxy",
    "etcd_grpc_proxy_cache_keys_total": "no proxy",
    "etcd_grpc_proxy_cache_misses_total": "no proxy",
    "etcd_grpc_proxy_events_coalescing_total": "no proxy",
    "etcd_grpc_proxy_watchers_coalescing_total": "no proxy",
    "etcd_mvcc_db_open_read_transactions": "a transaction of bbolt",
    "etcd_network_server_stream_failures_total": "counts errors of the transport of Go",
    "etcd_server_go_version": "Python",
    "etcd_server_request_duration_seconds": "new in 3.7, and it would slow down every request",
    "etcd_snap_fsync_duration_seconds": "no v2 snapshots",
    "promhttp_metric_handler_requests_in_flight": "from a Go library",
    "promhttp_metric_handler_requests_total": "from a Go library",
}

#: The work causes no trouble, so these metrics are above 0 only if the machine is busy.
BY_CHANCE = re.compile(r"fail|slow|pending|inflight|disconnected")


class Family(NamedTuple):
    kind: str
    #: The value for each set of labels.
    samples: dict[tuple[tuple[str, str], ...], float]

    @property
    def label_names(self) -> set[tuple[str, ...]]:
        return {tuple(sorted(name for name, _ in labels if name != "le")) for labels in self.samples}

    @property
    def total(self) -> float:
        return sum(self.samples.values())


def parse(text: str) -> dict[str, Family]:
    families: dict[str, Family] = {}
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            families[name] = Family(kind, {})
        elif not line.startswith("#"):
            found = re.fullmatch(r"([a-zA-Z_:0-9]+)(?:\{(.*)\})? (\S+)", line)
            assert found is not None, line
            name = found[1]
            if name not in families:
                name, _, suffix = name.rpartition("_")
                if suffix != "count":
                    continue
            labels = tuple(sorted(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', found[2] or "")))
            families[name].samples[labels] = float(found[3])
    return families


def work(etcdctl: str, members: ClusterProcesses) -> None:
    """Do some work of every kind."""

    def run(*arguments: str, stdin: str = "") -> str:
        done = subprocess.run(
            [etcdctl, "--endpoints", ",".join(members.endpoints), *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=True,
        )
        return done.stdout

    for number in range(20):
        run("put", f"k{number:02}", "v" * number)
    run("get", "k", "--prefix")
    run("del", "k00")
    run("txn", stdin='mod("k01") > "0"\n\nput k01 x\nput k02 y\n\nput k01 z\n\n')
    lease = run("lease", "grant", "600").split()[1]
    run("lease", "keep-alive", "--once", lease)
    run("put", "leased", "v", f"--lease={lease}")
    run("lease", "revoke", lease)
    watch = subprocess.Popen(
        [etcdctl, "--endpoints", members.leader().client_url, "watch", "w", "--rev=1"],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        run("put", "w", "1")
        assert watch.stdout is not None
        assert watch.stdout.readline() == "PUT\n"
    finally:
        watch.kill()
        watch.wait()
        watch.stdout.close()
    run("compaction", "24")
    run("endpoint", "hashkv")
    run("defrag")
    run("endpoint", "status")
    for member in members:
        member.http_get("/health")
        member.http_get("/readyz")
        member.http_get("/livez")


def scraped(members: ClusterProcesses) -> dict[str, Family]:
    """Return the metrics of the leader, and those that only followers have."""
    leader = members.leader()
    found = parse(leader.http_get("/metrics")[1])
    for member in members:
        for name, family in parse(member.http_get("/metrics")[1]).items():
            if not found.get(name, family).samples:
                found[name] = family
            else:
                found.setdefault(name, family)
    return found


def has_measured_round_trips(member: MemberProcess) -> bool:
    family = parse(member.http_get("/metrics")[1]).get("etcd_network_peer_round_trip_time_seconds")
    return family is not None and len(family.samples) == 2 and min(family.samples.values()) > 0


@pytest.fixture(scope="module")
def both(
    etcdctl: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[dict[str, Family], dict[str, Family]]]:
    """The metrics of etcd and of kvnode."""
    etcd = program("etcd")
    if etcd is None:
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes one, or KVTEST_ETCD names one")
    flags = {"metrics": "extensive"}
    with (
        ClusterProcesses(tmp_path_factory.mktemp("etcd"), 3, command=[etcd], flags=flags) as theirs,
        ClusterProcesses(tmp_path_factory.mktemp("kvnode"), 3, flags=flags) as ours,
    ):
        for members in (theirs, ours):
            work(etcdctl, members)
            wait_until(
                lambda m=members: has_measured_round_trips(m.leader()), what="round trips are measured"
            )
        yield scraped(theirs), scraped(ours)


def of_etcd(names: Mapping[str, Family]) -> set[str]:
    return {name for name in names if not name.startswith("go_")}


def test_every_metric_of_etcd_exists_or_is_explained(
    both: tuple[dict[str, Family], dict[str, Family]],
) -> None:
    theirs, ours = both
    missing = of_etcd(theirs) - set(ours)
    assert missing <= set(WITHOUT_MEANING_HERE), "new names that are not explained"
    assert not set(WITHOUT_MEANING_HERE) & set(ours), "explained names that exist"
    print(f"{len(of_etcd(theirs))} names of etcd, {len(of_etcd(theirs) & set(ours))} of them here")


def test_shared_metrics_have_etcds_types_and_labels(
    both: tuple[dict[str, Family], dict[str, Family]],
) -> None:
    theirs, ours = both
    shared = sorted(set(theirs) & set(ours))
    assert len(shared) > 60
    assert {name: ours[name].kind for name in shared} == {name: theirs[name].kind for name in shared}
    both_used = [name for name in shared if theirs[name].samples and ours[name].samples]
    assert {name: ours[name].label_names for name in both_used} == {
        name: theirs[name].label_names for name in both_used
    }


def test_metrics_that_etcd_does_not_have_start_with_kvnode(
    both: tuple[dict[str, Family], dict[str, Family]],
) -> None:
    theirs, ours = both
    later = {
        # etcd has these once there is something to count, or since 3.7.
        "etcd_debugging_server_alarms",
        "etcd_server_learner_promote_failures",
        "etcd_network_active_peers",
        "etcd_network_disconnected_peers_total",
        "etcd_network_peer_sent_failures_total",
        "etcd_network_peer_received_failures_total",
        "etcd_network_snapshot_send_success",
        "etcd_network_snapshot_send_failures",
        "etcd_network_snapshot_send_inflights_total",
        "etcd_network_snapshot_send_total_duration_seconds",
        "etcd_network_snapshot_receive_success",
        "etcd_network_snapshot_receive_failures",
        "etcd_network_snapshot_receive_inflights_total",
        "etcd_network_snapshot_receive_total_duration_seconds",
    }
    assert {name for name in set(ours) - set(theirs) - later if not name.startswith("kvnode_")} == set()


def test_equal_work_is_counted_equally(both: tuple[dict[str, Family], dict[str, Family]]) -> None:
    theirs, ours = both
    names = (
        *("server_has_leader", "server_is_learner", "server_quota_backend_bytes", "network_known_peers"),
        *("debugging_mvcc_keys_total", "debugging_mvcc_current_revision", "debugging_mvcc_compact_revision"),
        *("debugging_mvcc_watcher_total", "debugging_mvcc_slow_watcher_total", "debugging_mvcc_events_total"),
        *("debugging_lease_granted_total", "debugging_lease_revoked_total", "debugging_lease_renewed_total"),
        *("debugging_lease_ttl_total", "debugging_auth_revision", "mvcc_put_total", "mvcc_delete_total"),
        *("mvcc_txn_total", "mvcc_hash_rev_duration_seconds", "disk_backend_defrag_duration_seconds"),
        "server_learner_promote_successes",
    )
    assert {name: ours[f"etcd_{name}"].total for name in names} == {
        name: theirs[f"etcd_{name}"].total for name in names
    }


def test_equal_work_applies_equal_commands(both: tuple[dict[str, Family], dict[str, Family]]) -> None:
    """Except for the commands of members themselves and ranges, which kvnode does not write to the log."""

    def of_clients(families: dict[str, Family]) -> dict[str, float]:
        samples = families["etcd_server_apply_duration_seconds"].samples
        counted = {dict(labels)["op"]: count for labels, count in samples.items()}
        own = ("Cluster", "FeatureLevel", "Stamp")
        return {op: count for op, count in counted.items() if not op.startswith(own) and op != "Range"}

    theirs, ours = both
    assert of_clients(ours) == of_clients(theirs)


def test_metrics_that_etcd_has_counted_are_counted_here_too(
    both: tuple[dict[str, Family], dict[str, Family]],
) -> None:
    theirs, ours = both
    compared = {name for name in set(theirs) & set(ours) if not BY_CHANCE.search(name)}
    assert {name for name in compared if theirs[name].total and not ours[name].total} == set()
