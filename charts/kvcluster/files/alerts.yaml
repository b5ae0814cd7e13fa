# Rules for Prometheus. The chart puts the release's own jobs in place of "kvoperator" and "kvnode", and adds the links to
# docs/guides/runbook.md.
#
# Only the active operator reports clusters. While another one takes over, last_over_time and `max by` keep an alert's state.
# A reader that is cut off has an old picture of the cluster, so alerts about the cluster's state leave readers out.
groups:
  - name: kvcluster.availability
    rules:
      # Degraded is False while a cluster is being created, hibernates or wakes.
      - alert: KVClusterUnavailable
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Available", status="True"}[2m])) == 0
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Degraded", status="False"}[2m])) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A cluster has no quorum.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} accepts no writes, or the operator can't reach it."
      - alert: KVClusterNoLeader
        expr: max by (namespace, kvcluster) (etcd_server_has_leader{job="kvnode", reader=""}) == 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A cluster has no leader.
          description: "No member of {{ $labels.namespace }}/{{ $labels.kvcluster }} knows a leader, so writes fail."
      # By member, because its clients wait for their timeouts, and so make only a small share of all calls.
      # While all members can serve, the cause is elsewhere, such as a short deadline.
      - alert: KVClusterClientsFailing
        expr: |-
          sum by (namespace, kvcluster, pod) (rate(grpc_server_handled_total{job="kvnode", grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease)", grpc_code=~"Unavailable|DeadlineExceeded"}[2m]))
          /
          sum by (namespace, kvcluster, pod) (rate(grpc_server_handled_total{job="kvnode", grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease)"}[2m]))
          > 0.25
          unless on (namespace, kvcluster)
          min by (namespace, kvcluster) (min_over_time(kvnode_can_serve{job="kvnode"}[2m])) == 1
          or
          max by (namespace, kvcluster, pod) (etcd_debugging_mvcc_watch_stream_total{job="kvnode"} > 0 and kvnode_can_serve{job="kvnode"} == 0)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The clients of a member fail or time out.
          description: "Requests to {{ $labels.namespace }}/{{ $labels.pod }} fail or time out, or its watches get no changes."
      - alert: KVClusterDegraded
        expr: max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Degraded", status="True"}[2m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Manual intervention is required.
          description: "A member of {{ $labels.namespace }}/{{ $labels.kvcluster }} doesn't serve, or the operator can't proceed."
      - alert: KVClusterNotReady
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Ready", status="True"}[2m])) == 0
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition=~"Hibernated|Paused|Degraded", status="True"}[2m])) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A cluster is not as specified.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} has not been Ready for an hour."
      # For every problem that has no alert of its own. It waits longer than those, and is silent while one fires.
      - alert: KVClusterNeedsAttention
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_severity{job="kvoperator", level=~"needs a person|broken"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (ALERTS{alertstate="firing", alertname=~"KVCluster(Unavailable|Degraded|NotRedundant|ReadersNotReady|UpgradeStuck|(Memory|Prefix)NearlyFull|Certificate.+|Backup.+|StandbyLagging|Superseded)"})
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: A cluster has a problem that won't resolve by itself.
          description: "The condition Ready of {{ $labels.namespace }}/{{ $labels.kvcluster }} says what is wrong."
      # Other alerts cover a cluster that is not Ready. One member, or one zone, is taken for a choice.
      - alert: KVClusterNotRedundant
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Redundant", status="False"}[2m])) == 1
          and
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Ready", status="True"}[2m])) == 1
          and
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_voters{job="kvoperator"}[2m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A cluster depends on one node.
          description: "A majority of the voters of {{ $labels.namespace }}/{{ $labels.kvcluster }} runs on one node."
      - alert: KVClusterNotZoneRedundant
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="ZoneRedundant", status="False"}[2m])) == 1
          and
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Redundant", status="True"}[2m])) == 1
          and
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Ready", status="True"}[2m])) == 1
          and
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_zones{job="kvoperator"}[2m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A cluster depends on one zone.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} spans several zones, but one has a majority of its voters."
      - alert: KVClusterUpgradeStuck
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Upgraded", status="False"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Hibernated", status="True"}[2m])) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: An upgrade doesn't finish.
          description: "The upgrade of {{ $labels.namespace }}/{{ $labels.kvcluster }} waits, was refused or was rolled back."
      - alert: KVClusterReadersNotReady
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="ReadersReady", status="False"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition=~"Hibernated|Paused", status="True"}[2m])) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Readers don't serve.
          description: "A reader of {{ $labels.namespace }}/{{ $labels.kvcluster }} is down, lags or can't be added."
      # The limit leaves room for a rolling restart.
      - alert: KVClusterLeaderChanges
        expr: max by (namespace, kvcluster) (increase(etcd_server_leader_changes_seen_total{job="kvnode", reader=""}[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A cluster often changes its leader.
          description: '{{ $labels.namespace }}/{{ $labels.kvcluster }} had {{ $value | printf "%.0f" }} new leaders in 15 minutes.'

  - name: kvcluster.requests
    rules:
      # Watches and locks are left out: it is normal that they end with an error or a timeout.
      - alert: KVClusterRequestsFailing
        expr: |-
          sum by (namespace, kvcluster) (rate(grpc_server_handled_total{job="kvnode", grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease)", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss"}[5m]))
          /
          sum by (namespace, kvcluster) (rate(grpc_server_handled_total{job="kvnode", grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease)"}[5m]))
          > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Requests fail.
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.namespace }}/{{ $labels.kvcluster }} fail."
      - alert: KVClusterRequestsSlow
        expr: histogram_quantile(0.99, sum by (namespace, kvcluster, le) (rate(grpc_server_handling_seconds_bucket{job="kvnode", grpc_method=~"Range|Put|DeleteRange|Txn"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Requests are slow.
          description: "1 % of the requests to {{ $labels.namespace }}/{{ $labels.kvcluster }} take more than {{ $value | humanizeDuration }}."
      - alert: KVClusterPeersSlow
        expr: histogram_quantile(0.99, sum by (namespace, kvcluster, pod, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job="kvnode"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Members answer each other slowly.
          description: "{{ $labels.namespace }}/{{ $labels.pod }} waits up to {{ $value | humanizeDuration }} for other members."
      - alert: KVClusterMemoryShort
        expr: sum by (namespace, kvcluster, pod) (rate(kvnode_memory_refusals_total{job="kvnode"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A member lacks memory for its clients.
          description: "{{ $labels.namespace }}/{{ $labels.pod }} keeps using up its memory budget."
      - alert: KVClusterMemoryNearlyFull
        expr: |-
          max by (namespace, kvcluster) (
            sum without (part) (kvnode_memory_state_bytes{job="kvnode"}) / kvnode_memory_state_capacity_bytes{job="kvnode"}
          ) > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data nearly fills the members' memory.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} uses {{ $value | humanizePercentage }} of its memory for data."

  - name: kvcluster.storage
    rules:
      - alert: KVClusterOutOfSpace
        expr: |-
          max by (namespace, kvcluster) (etcd_debugging_server_alarms{job="kvnode", reader="", alarm_type="NOSPACE"}) == 1
          or
          count by (namespace, kvcluster) (kvnode_disk_free_bytes{job="kvnode", reader=""} < kvnode_disk_reserve_bytes{job="kvnode"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A cluster refuses writes for lack of space.
          description: "The quota or a disk of {{ $labels.namespace }}/{{ $labels.kvcluster }} is full."
      - alert: KVClusterCorrupt
        expr: max by (namespace, kvcluster) (etcd_debugging_server_alarms{job="kvnode", reader="", alarm_type="CORRUPT"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A cluster has a CORRUPT alarm.
          description: "The members of {{ $labels.namespace }}/{{ $labels.kvcluster }} differ, or another cluster has taken over from it."
      # The member's data may differ from the others', so this fires until it is replaced, or a person clears its record. Readers count too.
      - alert: KVClusterCommandSkipped
        expr: max by (namespace, kvcluster, pod) (kvnode_commands_skipped_total{job="kvnode"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member has skipped a command after a bug.
          description: "{{ $labels.namespace }}/{{ $labels.pod }} could not apply a command, so its data may differ from the other members'."
      # Members begin to compact at 70 %, so this fires only if that doesn't help or is turned off.
      - alert: KVClusterQuotaNearlyFull
        expr: max by (namespace, kvcluster) (etcd_mvcc_db_total_size_in_bytes{job="kvnode", reader=""} / (etcd_server_quota_backend_bytes{job="kvnode"} > 0)) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The data will soon reach the quota.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} uses {{ $value | humanizePercentage }} of its quota."
      - alert: KVClusterPrefixNearlyFull
        expr: max by (namespace, kvcluster) (kvnode_prefix_quota_used_ratio{job="kvnode"}) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A prefix is near its quota, or has reached it.
          description: "A prefix in {{ $labels.namespace }}/{{ $labels.kvcluster }} uses {{ $value | humanizePercentage }} of its quota. `kvctl quota usage` names it."
      # Its label `namespace` is the tenant's, so that the team's own AlertmanagerConfig gets it.
      - alert: KVClusterTenantNearlyFull
        expr: >-
          label_replace(label_replace(
          max by (namespace, kvcluster, tenant) (last_over_time(kvoperator_tenant_quota_used_ratio{job="kvoperator"}[2m])),
          "kvcluster_namespace", "$1", "namespace", "(.*)"), "namespace", "$1", "tenant", "(.*)") > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A tenant is near its quota, or has reached it.
          description: "Namespace {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its quota in {{ $labels.kvcluster_namespace }}/{{ $labels.kvcluster }}."
      - alert: KVClusterDiskNearlyFull
        expr: min by (namespace, kvcluster, pod) (kvnode_disk_free_bytes{job="kvnode"} < 2 * kvnode_disk_reserve_bytes{job="kvnode"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member's disk is nearly full.
          description: "{{ $labels.namespace }}/{{ $labels.pod }} has {{ $value | humanize1024 }}B of disk left."
      - alert: KVClusterDiskSlow
        expr: histogram_quantile(0.99, sum by (namespace, kvcluster, pod, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="kvnode"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member's disk is slow.
          description: "1 % of the log writes of {{ $labels.namespace }}/{{ $labels.pod }} take more than {{ $value | humanizeDuration }}."
      - alert: KVClusterDiskStalled
        expr: max by (namespace, kvcluster, pod) (kvnode_disk_stalled{job="kvnode"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A member's disk doesn't answer.
          description: "A write of {{ $labels.namespace }}/{{ $labels.pod }} to its disk doesn't return."

  - name: kvcluster.certificates
    rules:
      - alert: KVClusterCertificateInvalid
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="CertificatesValid", status="False"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Hibernated", status="True"}[2m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A certificate is invalid.
          description: "New connections to or within {{ $labels.namespace }}/{{ $labels.kvcluster }} may fail. Don't restart its members."
      - alert: KVClusterCertificateExpiring
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="CertificatesFresh", status="False"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Hibernated", status="True"}[2m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon.
          description: "A certificate or CA of {{ $labels.namespace }}/{{ $labels.kvcluster }} was not renewed in time."

  # A paused cluster may get no archiver. But it takes writes, so a lag still counts.
  - name: kvcluster.backups
    rules:
      - alert: KVClusterBackupFailing
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="BackupReady", status="False"}[2m])) == 1
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition=~"Hibernated|Paused", status="True"}[2m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Backups or their verification fail.
          description: "The condition BackupReady of {{ $labels.namespace }}/{{ $labels.kvcluster }} is False."
      # It compares with the cluster's own schedule, because no fixed age fits both hourly and weekly snapshots.
      - alert: KVClusterBackupMissing
        expr: |-
          (
            max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_backup_next_seconds{job="kvoperator"}[2m])) < time() - 3600
            or
            max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_backup_last_success_seconds{job="kvoperator"}[2m])) == 0
          )
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition=~"Hibernated|Paused", status="True"}[2m])) == 1
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: A cluster lacks a scheduled snapshot.
          description: "A snapshot of {{ $labels.namespace }}/{{ $labels.kvcluster }} is two hours late, or there is none at all."
      - alert: KVClusterBackupLagging
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_backup_lag_seconds{job="kvoperator"}[2m])) > 300
          unless
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="Hibernated", status="True"}[2m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A continuous backup is far behind.
          description: "A restore of {{ $labels.namespace }}/{{ $labels.kvcluster }} may lose the writes of the last {{ $value | humanizeDuration }}."
      # A member's lag starts at 0 when it restarts, so take the largest. Other alerts cover a member without a leader.
      - alert: KVClusterStandbyLagging
        expr: |-
          max by (namespace, kvcluster) (kvnode_follow_lag_seconds{job="kvnode", reader=""} and kvnode_follow_filling{job="kvnode"} == 0 and etcd_server_has_leader{job="kvnode"} == 1) > 30
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A cluster is behind the source that it follows.
          description: "{{ $labels.namespace }}/{{ $labels.kvcluster }} may lack its source's writes of the last {{ $value | humanizeDuration }}."
      # Such a cluster stays Ready, so no other alert fires.
      - alert: KVClusterSuperseded
        expr: max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_condition{job="kvoperator", condition="SoleWriter", status="False"}[2m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Writes may go to two clusters.
          description: "Another cluster has taken the place of {{ $labels.namespace }}/{{ $labels.kvcluster }}, which still takes writes."

  - name: kvcluster.monitoring
    rules:
      # A pod that Prometheus hasn't discovered has no `up`, so compare with the operator's count.
      - alert: KVClusterMetricsMissing
        expr: |-
          max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_ready_replicas{job="kvoperator"}[2m])) > 0
          unless
          sum by (namespace, kvcluster) (up{job="kvnode", reader=""}) >= max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_ready_replicas{job="kvoperator"}[2m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Prometheus can't read the metrics of members.
          description: "Ready members of {{ $labels.namespace }}/{{ $labels.kvcluster }} are not scraped, so their alerts can't fire."
      - alert: KVClusterNotChecked
        expr: time() - max by (namespace, kvcluster) (last_over_time(kvoperator_cluster_checked_seconds{job="kvoperator"}[2m])) > 420
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A cluster's status is out of date.
          description: "The operator last checked {{ $labels.namespace }}/{{ $labels.kvcluster }} {{ $value | humanizeDuration }} ago."
      - alert: KVOperatorDown
        expr: absent(kvoperator_is_leader{job="kvoperator"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No operator is active.
          description: No operator is active, or Prometheus can't reach it. Nothing repairs clusters, and many alerts can't fire.
      - alert: KVOperatorFailing
        expr: sum(rate(kvoperator_reconcile_passes_total{job="kvoperator", outcome!="done"}[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The operator keeps failing.
          description: For half an hour, some of the operator's work has ended with errors.
