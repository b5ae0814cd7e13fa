"""Writes the chart's Grafana dashboard with Grafana's SDK.

`make reference` runs this, and a test compares the chart's file with the code. The labels `namespace` and
`kvcluster` come from the chart's PodMonitors.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, statetimeline, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as styles
from grafana_foundation_sdk.models import dashboard as models

FILE = Path(__file__).resolve().parents[2] / "charts/kvcluster/files/dashboard.json"
SOURCE = models.DataSourceRef(type_val="prometheus", uid="${datasource}")
CLUSTER = 'namespace="$namespace", kvcluster="$kvcluster"'
FAULTS = "Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss"
READER, NO_READER = 'reader="true"', 'reader=""'

Panel = stat.Panel | timeseries.Panel | statetimeline.Panel


def of(metric: str, *matchers: str) -> str:
    """The metric's series for the chosen cluster."""
    return f"{metric}{{{', '.join((CLUSTER, *matchers))}}}"


def each(metric: str, *matchers: str) -> str:
    """One line for each member, which goes on when the pod gets another address."""
    return f"max by (pod) ({of(metric, *matchers)})"


def rate(metric: str, by: str, *matchers: str) -> str:
    return f"sum by ({by}) (rate({of(metric, *matchers)}[$__rate_interval]))"


def p99(metric: str, by: str = "pod", *matchers: str) -> str:
    return f"histogram_quantile(0.99, {rate(f'{metric}_bucket', f'{by}, le', *matchers)})"


def condition(name: str) -> str:
    matchers = f'condition="{name}"', 'status="True"'
    return f"max({of('kvoperator_cluster_condition', *matchers)})"


def steps(first: str, *others: tuple[float, str]) -> dashboard.ThresholdsConfig:
    """The color of the lowest values, then the values at which other colors begin."""
    levels = [models.Threshold(color=first), *(models.Threshold(value, color) for value, color in others)]
    return dashboard.ThresholdsConfig().mode(models.ThresholdsMode.ABSOLUTE).steps(levels)


def words(*meanings: tuple[str, str]) -> list[models.ValueMapping]:
    """A text and a color for each of the values 0, 1, ..."""
    results = (models.ValueMappingResult(text=text, color=color) for text, color in meanings)
    return [models.ValueMap(options={str(value): result for value, result in enumerate(results)})]


def number(title: str, query: str, unit: str = "none", *, about: str, empty: str = "unknown") -> stat.Panel:
    return (
        stat.Panel()
        .title(title)
        .description(about)
        .span(4)
        .height(4)
        .unit(unit)
        .no_value(empty)
        .thresholds(steps("text"))
        .graph_mode(styles.BigValueGraphMode.NONE)
        .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
        .with_target(prometheus.Dataquery().ref_id("A").expr(query).instant())
    )


def chart(title: str, unit: str, *lines: tuple[str, str], about: str) -> timeseries.Panel:
    """Each line is a query and its legend."""
    legend = common.VizLegendOptions().show_legend(True).display_mode(styles.LegendDisplayMode.LIST)
    panel = (
        timeseries.Panel()
        .title(title)
        .description(about)
        .span(8)
        .height(8)
        .unit(unit)
        .min(0)
        .fill_opacity(8)
        .show_points(styles.VisibilityMode.NEVER)
        .legend(legend.placement(styles.LegendPlacement.BOTTOM))
        .tooltip(common.VizTooltipOptions().mode(styles.TooltipDisplayMode.MULTI))
    )
    for letter, (query, name) in zip("ABCD", lines, strict=False):
        name = re.sub(r"\$(\w+)", r"{{\1}}", name)
        panel.with_target(prometheus.Dataquery().ref_id(letter).expr(query).legend_format(name).range())
    return panel


def overview() -> Iterator[Panel]:
    is_asleep = f"({condition('Hibernated')} == 1) + 1"
    yield number(
        "Available",
        f"{is_asleep} or {condition('Available')}",
        about="Whether a quorum answers the operator.",
    ).mappings(words(("no", "red"), ("yes", "green"), ("hibernated", "blue")))
    yield number(
        "Degraded", condition("Degraded"), about="If yes, kubectl describe kvcluster says why."
    ).mappings(words(("no", "green"), ("yes", "orange")))
    yield number(
        "Ready members",
        f"max({of('kvoperator_cluster_ready_replicas')})",
        about="Ready pods, without readers.",
    )
    yield number(
        "Quota used",
        f"max({of('etcd_mvcc_db_total_size_in_bytes')} / ({of('etcd_server_quota_backend_bytes')} > 0))",
        "percentunit",
        about="On the fullest member. At 100 %, writes are refused.",
    ).thresholds(steps("green", (0.8, "orange"), (0.95, "red")))
    yield number("Keys", f"max({of('etcd_debugging_mvcc_keys_total')})", "short", about="Keys that exist.")
    yield number(
        "Certificates valid for",
        f"min({of('kvoperator_cluster_certificate_expiry_seconds')}) - time()",
        "s",
        about="Time until the first certificate or CA expires.",
        empty="none",
    ).thresholds(steps("red", (86400, "orange"), (5 * 86400, "green")))


def consensus() -> Iterator[Panel]:
    role = f"({each('etcd_server_has_leader')} + {each('etcd_server_is_leader')})"
    role = f"({each('etcd_server_is_learner')} == 1) * 3 or {role}"
    role = f"(5 - {each('kvnode_reader_caught_up', READER)}) or {role}"
    yield (
        statetimeline.Panel()
        .title("Roles")
        .description("A gap means that the member didn't answer Prometheus.")
        .span(8)
        .height(8)
        .mappings(
            words(
                *(("no leader", "red"), ("follower", "blue"), ("leader", "green"), ("learner", "yellow")),
                *(("reader", "purple"), ("reader that lags", "orange")),
            )
        )
        .with_target(prometheus.Dataquery().ref_id("A").expr(role).legend_format("{{pod}}").range())
    )
    yield chart(
        "Leader changes in 15 minutes",
        "short",
        (f"round(max(increase({of('etcd_server_leader_changes_seen_total', NO_READER)}[15m])))", "changes"),
        about="A rolling restart causes a few. More point to a slow disk or network, or a lack of CPU.",
    )
    yield chart(
        "Waiting writes",
        "short",
        (each("etcd_server_proposals_pending"), "$pod"),
        about="Writes that a member has accepted and not yet applied.",
    )


def requests() -> Iterator[Panel]:
    handled, unary = "grpc_server_handled_total", 'grpc_type="unary"'
    yield chart(
        "Requests",
        "reqps",
        (f"{rate(handled, 'grpc_method', unary)} > 0", "$grpc_method"),
        about="Completed requests, without streams.",
    )
    yield chart(
        "Failed requests",
        "reqps",
        (rate(handled, "grpc_code", unary, f'grpc_code=~"{FAULTS}"'), "$grpc_code"),
        about="Client errors, such as a wrong password, are left out.",
    )
    yield chart(
        "Watches",
        "short",
        (f"sum({of('etcd_debugging_mvcc_watcher_total')})", "all"),
        (f"sum({of('etcd_debugging_mvcc_slow_watcher_total')})", "fallen behind"),
        about="A watch falls behind if its client reads too slowly.",
    )
    yield chart(
        "Request latency, 99th percentile",
        "s",
        (p99("grpc_server_handling_seconds", "grpc_method", unary) + " > 0", "$grpc_method"),
        about="Members measure it only with ETCD_METRICS=extensive in spec.podTemplate.spec.env.",
    ).no_value("needs ETCD_METRICS=extensive")
    yield chart(
        "Time in the store, 99th percentile",
        "s",
        (p99("etcd_server_range_duration_seconds"), "read, $pod"),
        (p99("kvnode_apply_batch_duration_seconds"), "batch of writes, $pod"),
        about="Without the time for the network, consensus and the log.",
    )
    yield chart(
        "Round trip between members, 99th percentile",
        "s",
        (p99("etcd_network_peer_round_trip_time_seconds"), "$pod"),
        about="Each write and each linearizable read waits for one round trip.",
    )


def readers() -> Iterator[Panel]:
    caught_up = each("kvnode_reader_caught_up", READER)
    yield chart(
        "Readers",
        "short",
        (f"sum({caught_up})", "caught up"),
        (f"count({caught_up})", "answer Prometheus"),
        about="Only readers that have caught up get new connections from the client Service.",
    ).no_value("no readers")
    yield chart(
        "Lag of the readers",
        "s",
        (each("kvnode_reader_lag_seconds", READER), "$pod"),
        about="Up to a second is normal. At 5 s, a reader leaves the client Service.",
    ).no_value("no readers")
    yield chart(
        "Reader lag in log entries",
        "short",
        (f"max by (To) ({of('kvnode_reader_lag_entries')})", "member $To"),
        about="As the leader sees it, so it includes readers that are down. status.readers has their IDs.",
    ).no_value("no readers")


def storage() -> Iterator[Panel]:
    yield chart(
        "Data and quota",
        "bytes",
        (each("etcd_mvcc_db_total_size_in_bytes"), "$pod"),
        (f"max({of('etcd_mvcc_db_total_size_in_use_in_bytes')})", "in use"),
        (f"min({of('etcd_server_quota_backend_bytes')} > 0)", "quota"),
        about="The data includes the history that has not been compacted.",
    )
    yield chart(
        "Free disk space",
        "bytes",
        (each("kvnode_disk_free_bytes"), "$pod"),
        (f"max({of('kvnode_disk_reserve_bytes')})", "reserve"),
        about="Below the reserve, writes are refused.",
    )
    yield chart(
        "Disk latency, 99th percentile",
        "s",
        (p99("etcd_disk_wal_fsync_duration_seconds"), "log, $pod"),
        (p99("etcd_disk_backend_commit_duration_seconds"), "state, $pod"),
        about="Each write waits until a majority has it in the log.",
    )


def backups() -> Iterator[Panel]:
    def backup(name: str) -> str:
        return f"max({of(f'kvoperator_cluster_backup_{name}')})"

    def age(title: str, name: str, about: str) -> stat.Panel:
        # A time of 0 means never.
        return number(title, f"time() - ({backup(name)} > 0)", "s", about=about, empty="none")

    yield number(
        "Backups work",
        condition("BackupReady"),
        about="The condition BackupReady. It needs spec.backup.",
        empty="no backups",
    ).mappings(words(("no", "red"), ("yes", "green")))
    yield age("Age of the last snapshot", "last_success_seconds", "Of the newest scheduled snapshot.")
    yield number(
        "Next snapshot in",
        f"{backup('next_seconds')} - time()",
        "s",
        about="Negative while a snapshot is being taken or is late.",
        empty="none",
    ).thresholds(steps("red", (-3600, "text")))
    yield age(
        "Age of the last verification",
        "last_proof_seconds",
        "A verification restores the backup and checks its hash.",
    )
    yield age("Restorable for the last", "earliest_seconds", "The age of the oldest state that is kept.")
    yield number(
        "Gaps",
        backup("gaps"),
        about="Periods that a continuous backup can't restore. status.backup.gaps lists them.",
        empty="not continuous",
    ).thresholds(steps("green", (1, "orange")))
    yield chart(
        "Lag of the continuous backup",
        "s",
        (backup("lag_seconds"), "lag"),
        about="A restore may lose the writes of this time. A few seconds are normal.",
    ).no_value("no continuous backup")
    follows = f"and {each('kvnode_following')} == 1"
    yield chart(
        "Lag behind the source",
        "s",
        (f"{each('kvnode_follow_lag_seconds')} {follows}", "$pod"),
        about="A failover may lose the writes of this time. Up to a second is normal.",
    ).no_value("follows no source")
    yield chart(
        "Revisions behind the source",
        "short",
        (f"{each('kvnode_follow_lag_revisions')} {follows}", "$pod"),
        about="As of the replicator's last report. It doesn't grow while the source can't be reached.",
    ).no_value("follows no source")


def resources() -> Iterator[Panel]:
    yield chart("CPU", "short", (rate("process_cpu_seconds_total", "pod"), "$pod"), about="Cores in use.")
    yield chart("Memory", "bytes", (each("process_resident_memory_bytes"), "$pod"), about="Resident memory.")
    yield chart(
        "Traffic with clients",
        "Bps",
        (rate("etcd_network_client_grpc_received_bytes_total", "pod"), "to $pod"),
        (rate("etcd_network_client_grpc_sent_bytes_total", "pod"), "from $pod"),
        about="Requests, responses and events.",
    )


ROWS = {
    "Overview": overview,
    "Consensus": consensus,
    "Requests": requests,
    "Readers": readers,
    "Storage": storage,
    "Backups and standby": backups,
    "Resources": resources,
}


def choice(label: str, title: str, *matchers: str) -> dashboard.QueryVariable:
    # The operator also lists hibernated clusters, and the members list theirs while no operator runs.
    names = '__name__=~"kvoperator_cluster_ready_replicas|kvnode_raft_term"'
    selector = ", ".join((names, 'kvcluster!=""', *matchers))
    return (
        dashboard.QueryVariable(label)
        .label(title)
        .datasource(SOURCE)
        .query(f"label_values({{{selector}}}, {label})")
        .refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(models.VariableSort.ALPHABETICAL_ASC)
    )


def text() -> str:
    board = (
        dashboard.Dashboard("kvcluster")
        .uid("kvcluster")
        .tags(["kvcluster"])
        .time("now-3h", "now")
        .refresh("1m")
        .tooltip(models.DashboardCursorSync.CROSSHAIR)
        .with_variable(dashboard.DatasourceVariable("datasource").label("Prometheus").type("prometheus"))
        .with_variable(choice("namespace", "Namespace"))
        .with_variable(choice("kvcluster", "Cluster", 'namespace="$namespace"'))
    )
    for row, (title, panels) in enumerate(ROWS.items(), 1):
        board.with_row(dashboard.Row(title).id(100 * row))
        for index, panel in enumerate(panels(), 1):
            # $__rate_interval is four times this, which holds two scrapes at any interval of the chart.
            board.with_panel(panel.id(100 * row + index).datasource(SOURCE).interval("30s"))
    return json.dumps(board.build(), cls=JSONEncoder, indent=1, sort_keys=True) + "\n"


if __name__ == "__main__":
    FILE.write_text(text())
