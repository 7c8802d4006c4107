# For `promtool test rules`. Each series has a sample a minute: 10 healthy minutes, 15 with the fault, and 10 healthy.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - series: up{job="thalweg", instance="a"}
        values: 1+0x9 0+0x14 1+0x9
    alert_rule_test:
      - { alertname: ThalwegDown, eval_time: 11m, exp_alerts: [] }
      - alertname: ThalwegDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a }
            exp_annotations: { summary: "a does not respond to scrapes." }
      - { alertname: ThalwegDown, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_unhealthy{job="thalweg", instance="a", problem="disk_full"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegUnhealthy, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegUnhealthy
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a, problem: disk_full }
            exp_annotations: { summary: "a has the problem disk_full. Its /healthz has the details." }
      - { alertname: ThalwegUnhealthy, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_set_aside_partitions{job="thalweg", instance="a"}
        values: 0+0x9 3+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegDataSetAside, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegDataSetAside
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "a has set 3 partitions aside. Restore or discard them." }
      - { alertname: ThalwegDataSetAside, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_cluster_offline_partitions{job="thalweg", instance="a"}
        values: 0+0x9 2+0x14 0+0x9
      - series: thalweg_cluster_offline_partitions{job="thalweg", instance="b"}
        values: 0+0x9 2+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegPartitionsOffline, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegPartitionsOffline
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg }
            exp_annotations: { summary: "2 partitions have no leader. Start their replicas." }
      - { alertname: ThalwegPartitionsOffline, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_cluster_under_replicated_partitions{job="thalweg", instance="a"}
        values: 0+0x9 2+0x14 0+0x9
      - series: thalweg_cluster_under_replicated_partitions{job="thalweg", instance="b"}
        values: 0+0x9 2+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegPartitionsUnderReplicated, eval_time: 14m, exp_alerts: [] }
      - alertname: ThalwegPartitionsUnderReplicated
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg }
            exp_annotations: { summary: "2 partitions have a replica out of sync. Do not restart another node." }
      - { alertname: ThalwegPartitionsUnderReplicated, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_cluster_node_up{job="thalweg", instance="a", node="2"}
        values: 1+0x9 0+0x14 1+0x9
      - series: thalweg_cluster_node_up{job="thalweg", instance="b", node="2"}
        values: 1+0x9 0+0x14 1+0x9
    alert_rule_test:
      - { alertname: ThalwegNodeUnreachable, eval_time: 11m, exp_alerts: [] }
      - alertname: ThalwegNodeUnreachable
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, node: "2" }
            exp_annotations: { summary: "Node 2 is fenced, or another node cannot reach it." }
      - { alertname: ThalwegNodeUnreachable, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_cluster_is_isolated{job="thalweg", instance="a"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegNodeIsolated, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegNodeIsolated
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a }
            exp_annotations: { summary: "a is cut off from its cluster and serves no records." }
      - { alertname: ThalwegNodeIsolated, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_wal_groups_overdue_total{job="thalweg", instance="a", shard="0"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegSlowCommits, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegSlowCommits
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, shard: "0" }
            exp_annotations: { summary: "The disk of a is stalling." }
      - { alertname: ThalwegSlowCommits, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_background_errors_total{job="thalweg", instance="a", shard="0"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegBackgroundErrors, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegBackgroundErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, shard: "0" }
            exp_annotations: { summary: "Background work is failing on a. Its log has the cause." }
      - { alertname: ThalwegBackgroundErrors, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_read_errors_total{job="thalweg", instance="a", shard="0"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegReadErrors, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegReadErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, shard: "0" }
            exp_annotations: { summary: "Reads from the disk are failing on a. Its log has the cause." }
      - { alertname: ThalwegReadErrors, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_io_throttled_seconds_total{job="thalweg", instance="a", class="append"}
        values: 5+3x9 44+12x14 215+3x9
    alert_rule_test:
      - { alertname: ThalwegBackpressure, eval_time: 14m, exp_alerts: [] }
      - alertname: ThalwegBackpressure
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, class: append }
            exp_annotations: { summary: "Producers on a are waiting for disk maintenance." }
      - { alertname: ThalwegBackpressure, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_disk_free_bytes{job="thalweg", instance="a"}
        values: 110+0x9 80+0x9 500+0x9
      - series: thalweg_disk_size_bytes{job="thalweg", instance="a"}
        values: 1000+0x29
    alert_rule_test:
      - { alertname: ThalwegDiskSpaceLow, eval_time: 14m, exp_alerts: [] }
      - alertname: ThalwegDiskSpaceLow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "a has 8% of its disk left. Add space, or lower the retention." }
      - { alertname: ThalwegDiskSpaceLow, eval_time: 20m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_disk_limited_seconds_total{job="thalweg", instance="a", limit="iops"}
        values: 5+6x9 89+30x24 815+6x9
    alert_rule_test:
      - { alertname: ThalwegDiskAtLimit, eval_time: 20m, exp_alerts: [] }
      - alertname: ThalwegDiskAtLimit
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, limit: iops }
            exp_annotations: { summary: "Appends on a are waiting for the disk's iops limit." }
      - { alertname: ThalwegDiskAtLimit, eval_time: 44m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_connections_refused_total{job="thalweg", instance="a"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegConnectionsRefused, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegConnectionsRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "a has reached its limit on connections or open files." }
      - { alertname: ThalwegConnectionsRefused, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_limit_used{job="thalweg", instance="a", limit="groups.groups_max"}
        values: 79+0x9 80+0x14 79+0x9
      - series: thalweg_limit_max{job="thalweg", instance="a", limit="groups.groups_max"}
        values: 100+0x34
      - series: thalweg_limit_used{job="thalweg", instance="a", limit="limits.connections_max"}
        values: 90+0x34
      - series: thalweg_limit_max{job="thalweg", instance="a", limit="limits.connections_max"}
        values: 1000+0x34
    alert_rule_test:
      - { alertname: ThalwegNearLimit, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegNearLimit
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, limit: groups.groups_max }
            exp_annotations: { summary: "a is at 80% of groups.groups_max, where it refuses new clients." }
      - { alertname: ThalwegNearLimit, eval_time: 25m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_transaction_oldest_seconds{job="thalweg", instance="a", observer="partition"}
        values: 900+0x9 1260+0x14 900+0x9
    alert_rule_test:
      - { alertname: ThalwegTransactionHanging, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegTransactionHanging
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, observer: partition }
            exp_annotations: { summary: "A transaction on a has been open for 20 minutes. See `thalweg txn`." }
      - { alertname: ThalwegTransactionHanging, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_history_pressure_ratio{job="thalweg", instance="a"}
        values: 0.7+0x9 0.9+0x14 0.7+0x9
    alert_rule_test:
      - { alertname: ThalwegUploadsFallingBehind, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegUploadsFallingBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "The upload backlog of a is near the limit that slows producers." }
      - { alertname: ThalwegUploadsFallingBehind, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_storage_overflows_total{job="thalweg", instance="a", mode="diskless"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegStoreWritesRefused, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegStoreWritesRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a, mode: diskless }
            exp_annotations: { summary: "a refuses diskless writes, because the store is slow or down." }
      - { alertname: ThalwegStoreWritesRefused, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_storage_unmerged_objects{job="thalweg", instance="a", mode="hybrid"}
        values: 192+0x9 200+0x14 192+0x9
    alert_rule_test:
      - { alertname: ThalwegWalObjectsNotMerged, eval_time: 14m, exp_alerts: [] }
      - alertname: ThalwegWalObjectsNotMerged
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, mode: hybrid }
            exp_annotations: { summary: "a is falling behind in merging WAL objects." }
      - { alertname: ThalwegWalObjectsNotMerged, eval_time: 34m, exp_alerts: [] }

  # The first partition changes its leader, and the second waits only briefly.
  - interval: 1m
    input_series:
      - series: thalweg_retention_held{job="thalweg", instance="a", topic="t", partition="0", reason="clock"}
        values: _x10 1+0x4 stale
      - series: thalweg_retention_held{job="thalweg", instance="b", topic="t", partition="0", reason="clock"}
        values: _x15 1+0x9 stale
      - series: thalweg_retention_held{job="thalweg", instance="a", topic="t", partition="1", reason="upload"}
        values: _x10 1+0x7 stale
    alert_rule_test:
      - { alertname: ThalwegRetentionHeld, eval_time: 19m, exp_alerts: [] }
      - alertname: ThalwegRetentionHeld
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, topic: t, partition: "0", reason: clock }
            exp_annotations: { summary: "Retention of t/0 is held back: clock." }
      - { alertname: ThalwegRetentionHeld, eval_time: 26m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_manifest_overdue_deletions{job="thalweg", instance="a", manifest="diskless"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegDeletionsOverdue, eval_time: 19m, exp_alerts: [] }
      - alertname: ThalwegDeletionsOverdue
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, manifest: diskless }
            exp_annotations: { summary: "a cannot delete diskless objects. Its log names one." }
      - { alertname: ThalwegDeletionsOverdue, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_manifest_work_failures_total{job="thalweg", instance="a", manifest="disk"}
        values: 5+0x9 6+1x24 30+0x9
    alert_rule_test:
      - { alertname: ThalwegStoreWorkFailing, eval_time: 29m, exp_alerts: [] }
      - alertname: ThalwegStoreWorkFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, manifest: disk }
            exp_annotations: { summary: "Uploads or maintenance of a keep failing. Its log has the cause." }
      - { alertname: ThalwegStoreWorkFailing, eval_time: 44m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_history_damaged_objects_total{job="thalweg", instance="a"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegCorruptObject, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegCorruptObject
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a }
            exp_annotations: { summary: "a has found corruption in the object store since it started." }
      - { alertname: ThalwegCorruptObject, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_scrub_corruptions_total{job="thalweg", instance="a", shard="0"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegCorruptSegment, eval_time: 9m, exp_alerts: [] }
      - alertname: ThalwegCorruptSegment
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a }
            exp_annotations: { summary: "a has found corruption on its disk since it started." }
      - { alertname: ThalwegCorruptSegment, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_unhealthy{job="thalweg", instance="a", problem="store"}
        values: 1+0x34
      - series: thalweg_unhealthy{job="thalweg", instance="b", problem="store"}
        values: 0+0x9 1+0x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegStoreOutage, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegStoreOutage
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg }
            exp_annotations: { summary: "No broker of thalweg can reach the object store." }
      - { alertname: ThalwegStoreOutage, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_manifest_stalled_seconds{job="thalweg", instance="a", manifest="diskless"}
        values: 0+0x9 30+60x14 0+0x9
    alert_rule_test:
      - { alertname: ThalwegManifestCommitsStalled, eval_time: 10m, exp_alerts: [] }
      - alertname: ThalwegManifestCommitsStalled
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: thalweg, instance: a, manifest: diskless }
            exp_annotations: { summary: "a cannot commit to the diskless manifest." }
      - { alertname: ThalwegManifestCommitsStalled, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_manifest_commit_failures_total{job="thalweg", instance="a", manifest="diskless"}
        values: 5+0x9 6+1x14 20+0x9
    alert_rule_test:
      - { alertname: ThalwegManifestCommitsFailing, eval_time: 19m, exp_alerts: [] }
      - alertname: ThalwegManifestCommitsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, manifest: diskless }
            exp_annotations: { summary: "Commits of a to the diskless manifest keep failing." }
      - { alertname: ThalwegManifestCommitsFailing, eval_time: 34m, exp_alerts: [] }

  # A sample every 15 minutes. The backlog of b is large, but shrinks.
  - interval: 15m
    input_series:
      - series: thalweg_manifest_rewrite_backlog_bytes{job="thalweg", instance="a", manifest="diskless"}
        values: 0+0x9 2000000000+100000000x14 0+0x9
      - series: thalweg_manifest_rewrite_backlog_bytes{job="thalweg", instance="b", manifest="diskless"}
        values: 9000000000-100000000x34
    alert_rule_test:
      - { alertname: ThalwegRewriteBacklogGrowing, eval_time: 300m, exp_alerts: [] }
      - alertname: ThalwegRewriteBacklogGrowing
        eval_time: 345m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, manifest: diskless }
            exp_annotations: { summary: "a is falling behind in rewriting diskless objects." }
      - { alertname: ThalwegRewriteBacklogGrowing, eval_time: 510m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_manifest_root_bytes{job="thalweg", instance="a", manifest="diskless"}
        values: 16000000+0x9 70000000+0x14 16000000+0x9
    alert_rule_test:
      - { alertname: ThalwegManifestRootLarge, eval_time: 19m, exp_alerts: [] }
      - alertname: ThalwegManifestRootLarge
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a, manifest: diskless }
            exp_annotations: { summary: "The root of the diskless manifest is over 64 MB on a." }
      - { alertname: ThalwegManifestRootLarge, eval_time: 34m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: thalweg_start_time_seconds{job="thalweg", instance="a"}
        values: 1+0x9 600+0x14 1500+0x59
    alert_rule_test:
      - { alertname: ThalwegRestarting, eval_time: 24m, exp_alerts: [] }
      - alertname: ThalwegRestarting
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "a keeps restarting, as when a shard stops. Its log has the cause." }
      - { alertname: ThalwegRestarting, eval_time: 80m, exp_alerts: [] }

  - interval: 1h
    input_series:
      - series: thalweg_backup_last_success_timestamp_seconds{job="thalweg", instance="a"}
        values: 3600+0x50 180000+0x1
      - series: thalweg_backup_last_success_timestamp_seconds{job="thalweg", instance="b"}
        values: 0+0x52
    alert_rule_test:
      - { alertname: ThalwegBackupOld, eval_time: 49h, exp_alerts: [] }
      - alertname: ThalwegBackupOld
        eval_time: 50h
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, instance: a }
            exp_annotations: { summary: "a has had no successful backup for two days." }
      - { alertname: ThalwegBackupOld, eval_time: 51h, exp_alerts: [] }

  # The group "stuck" changes its coordinator. The others are catching up, busy, and idle after a
  # transaction.
  - interval: 1m
    input_series:
      - series: thalweg_consumer_group_lag_records{job="thalweg", instance="a", group="stuck", topic="orders"}
        values: 0+0x9 500+0x7 stale
      - series: thalweg_consumer_group_lag_records{job="thalweg", instance="b", group="stuck", topic="orders"}
        values: _x18 500+0x11 0+0x9
      - series: thalweg_consumer_group_lag_records{job="thalweg", instance="a", group="fast", topic="orders"}
        values: 90000-1000x39
      - series: thalweg_consumer_group_lag_records{job="thalweg", instance="a", group="busy", topic="orders"}
        values: 500+50x6 500+50x6 500+50x6 500+50x6 500+50x6 500+50x6
      - series: thalweg_consumer_group_lag_records{job="thalweg", instance="a", group="idle", topic="orders"}
        values: 3+0x39
    alert_rule_test:
      - { alertname: ThalwegConsumerLagging, eval_time: 24m, exp_alerts: [] }
      - alertname: ThalwegConsumerLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: thalweg, group: stuck, topic: orders }
            exp_annotations: { summary: "Group stuck is 500 records behind in orders, and not catching up." }
      - { alertname: ThalwegConsumerLagging, eval_time: 34m, exp_alerts: [] }
