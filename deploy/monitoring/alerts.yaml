# Prometheus alert rules. Scrape all nodes of a cluster in one job, whose name starts with "thalweg".
groups:
  - name: thalweg
    rules:
      - alert: ThalwegDown
        expr: up{job=~"thalweg.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes."

      - alert: ThalwegRestarting
        expr: changes(thalweg_start_time_seconds[1h]) > 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting, as when a shard stops. Its log has the cause."

      - alert: ThalwegUnhealthy
        expr: thalweg_unhealthy == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.problem }}. Its /healthz has the details."

      - alert: ThalwegDataSetAside
        expr: thalweg_set_aside_partitions > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has set {{ $value }} partitions aside. Restore or discard them."

      - alert: ThalwegPartitionsOffline
        expr: max by (job) (thalweg_cluster_offline_partitions) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader. Start their replicas."

      - alert: ThalwegPartitionsUnderReplicated
        expr: max by (job) (thalweg_cluster_under_replicated_partitions) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have a replica out of sync. Do not restart another node."

      - alert: ThalwegNodeUnreachable
        expr: min by (job, node) (thalweg_cluster_node_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is fenced, or another node cannot reach it."

      - alert: ThalwegNodeIsolated
        expr: thalweg_cluster_is_isolated == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is cut off from its cluster and serves no records."

      - alert: ThalwegSlowCommits
        expr: increase(thalweg_wal_groups_overdue_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is stalling."

      - alert: ThalwegBackgroundErrors
        expr: increase(thalweg_background_errors_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Background work is failing on {{ $labels.instance }}. Its log has the cause."

      - alert: ThalwegReadErrors
        expr: increase(thalweg_read_errors_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Reads from the disk are failing on {{ $labels.instance }}. Its log has the cause."

      - alert: ThalwegBackpressure
        expr: rate(thalweg_io_throttled_seconds_total{class="append"}[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Producers on {{ $labels.instance }} are waiting for disk maintenance."

      - alert: ThalwegDiskSpaceLow
        expr: thalweg_disk_free_bytes / thalweg_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left. Add space, or lower the retention."

      - alert: ThalwegDiskAtLimit
        expr: rate(thalweg_disk_limited_seconds_total[5m]) > 0.25
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Appends on {{ $labels.instance }} are waiting for the disk's {{ $labels.limit }} limit."

      - alert: ThalwegConnectionsRefused
        expr: increase(thalweg_connections_refused_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has reached its limit on connections or open files."

      - alert: ThalwegNearLimit
        expr: thalweg_limit_used / thalweg_limit_max >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of {{ $labels.limit }}, where it refuses new clients."

      - alert: ThalwegTransactionHanging
        expr: thalweg_transaction_oldest_seconds > 1200
        labels: { severity: warning }
        annotations:
          summary: "A transaction on {{ $labels.instance }} has been open for 20 minutes. See `thalweg txn`."

      # The threshold leaves room for transaction markers, which count as lag. Adjust it to your traffic.
      - alert: ThalwegConsumerLagging
        expr: >-
          max by (job, group, topic) (thalweg_consumer_group_lag_records) > 100
          and max by (job, group, topic) (thalweg_consumer_group_lag_records)
          >= max by (job, group, topic) (thalweg_consumer_group_lag_records offset 5m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value }} records behind in {{ $labels.topic }}, and not catching up."

      - alert: ThalwegUploadsFallingBehind
        expr: thalweg_history_pressure_ratio > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The upload backlog of {{ $labels.instance }} is near the limit that slows producers."

      - alert: ThalwegStoreWritesRefused
        expr: increase(thalweg_storage_overflows_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $labels.mode }} writes, because the store is slow or down."

      - alert: ThalwegWalObjectsNotMerged
        expr: thalweg_storage_unmerged_objects > 192
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is falling behind in merging WAL objects."

      - alert: ThalwegStoreOutage
        expr: min by (job) (thalweg_unhealthy{problem="store"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No broker of {{ $labels.job }} can reach the object store."

      - alert: ThalwegManifestCommitsStalled
        expr: thalweg_manifest_stalled_seconds > 60
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot commit to the {{ $labels.manifest }} manifest."

      - alert: ThalwegManifestCommitsFailing
        expr: increase(thalweg_manifest_commit_failures_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Commits of {{ $labels.instance }} to the {{ $labels.manifest }} manifest keep failing."

      - alert: ThalwegRewriteBacklogGrowing
        expr: >-
          min_over_time(thalweg_manifest_rewrite_backlog_bytes[1h]) > 1e9
          and avg_over_time(thalweg_manifest_rewrite_backlog_bytes[1h])
          > avg_over_time(thalweg_manifest_rewrite_backlog_bytes[1h] offset 1h)
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is falling behind in rewriting {{ $labels.manifest }} objects."

      - alert: ThalwegManifestRootLarge
        expr: thalweg_manifest_root_bytes > 64e6
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The root of the {{ $labels.manifest }} manifest is over 64 MB on {{ $labels.instance }}."

      - alert: ThalwegRetentionHeld
        expr: max by (job, topic, partition, reason) (thalweg_retention_held) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Retention of {{ $labels.topic }}/{{ $labels.partition }} is held back: {{ $labels.reason }}."

      - alert: ThalwegDeletionsOverdue
        expr: thalweg_manifest_overdue_deletions > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot delete {{ $labels.manifest }} objects. Its log names one."

      - alert: ThalwegStoreWorkFailing
        expr: increase(thalweg_manifest_work_failures_total[5m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Uploads or maintenance of {{ $labels.instance }} keep failing. Its log has the cause."

      - alert: ThalwegCorruptObject
        expr: thalweg_history_damaged_objects_total > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found corruption in the object store since it started."

      - alert: ThalwegCorruptSegment
        expr: sum without (shard) (thalweg_scrub_corruptions_total) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found corruption on its disk since it started."

      # It stays silent until the first backup. Adjust the age to your schedule.
      - alert: ThalwegBackupOld
        expr: time() - (thalweg_backup_last_success_timestamp_seconds > 0) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has had no successful backup for two days."
