# Each job is one cluster, and its name has to contain "queen". Series of the default tenant have no
# tenant label. After a change, run `make deploy-files`.
groups:
  - name: queen-broker
    rules:
      - alert: QueenDown
        expr: max by (job) (up{job=~".*queen.*"}) == 0 or absent(up{job=~".*queen.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No Queen node can be scraped.
          description: Check the processes, the network and the scrape configuration.

      - alert: QueenNodeDown
        expr: up{job=~".*queen.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: Read its log. Do not stop another node until it is back.

      - alert: QueenNoLeader
        expr: max by (job) (queen_raft_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader and rejects pushes.
          description: A majority of the nodes must run and reach each other. See queen docs troubleshoot lost-quorum.

      # Each change of leader changes the gauge of up to two nodes. A rolling restart causes up to
      # three of them.
      - alert: QueenFrequentLeaderChanges
        expr: sum by (job) (changes(queen_raft_leader[15m])) > 8
        labels:
          severity: warning
        annotations:
          summary: The leader changed more than four times in 15 minutes.
          description: Check for slow disks, CPU throttling and packet loss.

      - alert: QueenNodeBehind
        expr: queen_raft_safe_lag_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind."
          description: Check its connection to the leader, its disk and its clock.

      - alert: QueenLogClockAhead
        expr: queen_raft_clock_ahead_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The log clock is {{ $value | humanizeDuration }} ahead of {{ $labels.instance }}."
          description: Check the clocks of all nodes. See queen docs status log-clock-ahead.

      - alert: QueenStorageFull
        expr: queen_raft_storage_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects pushes because its disk is nearly full."
          description: Set or shorten a retention, or grow the volume.

      - alert: QueenFilesDamaged
        expr: queen_disk_damaged_files > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has damaged files that it cannot repair."
          description: Run queen status, which names the files and the remedy.

      # The node measures the growth without the rise and fall that snapshots and retention cause.
      # A growth of 0 gives +Inf.
      - alert: QueenDiskFilling
        expr: |
          (queen_disk_free_bytes - queen_disk_reserve_bytes > 0) / queen_disk_growth_bytes_per_second < 6 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}."
          description: Set or shorten a retention, or grow the volume. queen queue list shows the largest queues. See queen docs troubleshoot disk-filling-up.

      # Above the reserve, less than a tenth of the disk is free, and less than 10 GiB.
      - alert: QueenDiskLow
        expr: |
          queen_disk_free_bytes - queen_disk_reserve_bytes
            < clamp_max((queen_disk_free_bytes + queen_disk_used_bytes) / 10, 10 * 2^30)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can store only {{ $value | humanize1024 }}B more."
          description: Set or shorten a retention, or grow the volume. queen queue list shows the largest queues. See queen docs troubleshoot disk-filling-up.

      - alert: QueenNearLimit
        expr: max by (job, limit) (queen_limit_usage_ratio) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the limit on {{ $labels.limit }} is used."
          description: At the limit, requests that would create more are rejected. Run queen status for the remedy.

      # The node decides when a certificate is expiring, because that depends on its lifetime.
      - alert: QueenCertificateExpiring
        expr: queen_tls_expiry_timestamp_seconds - time() > 0 and queen_tls_expiring == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: Run queen status, which names the file. Replace it; the node needs no restart.

      - alert: QueenCertificateExpired
        expr: queen_tls_expiry_timestamp_seconds <= time()
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} has expired."
          description: Run queen status, which names the file. Replace it; the node needs no restart.

      - alert: QueenCertificateNotYetValid
        expr: queen_tls_not_yet_valid == 1
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} is not valid yet."
          description: Check the node's clock. Run queen status, which names the file.

      - alert: QueenCertificateNotReloaded
        expr: queen_tls_reload_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the new files of its {{ $labels.port }} certificate."
          description: Run queen status, and correct the files before the node restarts.

      - alert: QueenJWKSUnavailable
        expr: queen_jwks_unavailable == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot verify the identity provider's tokens."
          description: Start the provider, or correct JWT_JWKS_URL. The node's log has the reason.

      - alert: QueenMetricsIncomplete
        expr: max by (job) (queen_metrics_incomplete) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The metrics of {{ $labels.job }} lack series, so other alerts may not fire."
          description: Check the token of the job. See queen docs reference/metrics.

      - alert: QueenLogLinesDropped
        expr: increase(queen_log_lines_dropped_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines."
          description: Check the program that reads its stderr.

  # Every node reports all groups and dead letters. With max, an alert continues while a node restarts.
  - name: queen-consumers
    rules:
      - alert: QueenConsumerGroupStuck
        expr: max by (job, tenant, queue, group, protocol) (queen_consumer_stalled_seconds) >= 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Group {{ $labels.group }} of queue {{ $labels.queue }} has messages waiting, and has
            completed none for {{ $value | humanizeDuration }}.
          description: Check its consumers, and run queen group describe. If the group is unused, run queen group delete.

      # The counter is part of the replicated state, so a restart does not reset it.
      - alert: QueenConsumerMissedMessages
        expr: |
          max by (job, tenant, queue, group, protocol) (
            queen_consumer_missed_messages_total - min_over_time(queen_consumer_missed_messages_total[1h])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} of queue {{ $labels.queue }} has missed {{ $value }} messages within an hour.
          description: Retention removed them before they were completed. Add consumers, or raise the retention.

      - alert: QueenDeadLettersGrowing
        expr: |
          max by (job, tenant, queue) (queen_dlq_depth_by_queue - min_over_time(queen_dlq_depth_by_queue[1h])) >= 10
        labels:
          severity: warning
        annotations:
          summary: Queue {{ $labels.queue }} has gained {{ $value }} dead letters within an hour.
          description: Read the errors with queen dlq list, and fix the consumer. Then run queen dlq replay or queen dlq delete.

  # These rules aggregate over nodes, so an alert continues when a queue moves. The health gauges
  # include a lag of more than three windows, so no threshold here depends on a sink's settings.
  - name: queen-sink
    rules:
      - alert: QueenQueueNotMirrored
        expr: min by (job, tenant, queue) (queen_s3_queue_healthy) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Queue {{ $labels.queue }} is not being mirrored, or lags too far.
          description: Run queen status to find the cause, or read the queue's lastError in /status. This is expected during a backfill.

      - alert: QueenSinkUnhealthy
        expr: min by (job, tenant) (queen_s3_healthy) == 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: The sink of tenant {{ or $labels.tenant "default" }} is unhealthy.
          description: Run queen status to find the cause. See queen docs troubleshoot.

      - alert: QueenQueueMissing
        expr: max by (job, tenant, queue) (queen_s3_queue_missing) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The sink's settings name the queue {{ $labels.queue }}, which does not exist.
          description: Check the spelling. This is expected until the first push to a new queue.

      - alert: QueenSinkSettingsNotApplied
        expr: min by (job, tenant) (queen_s3_settings_applied) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The latest sink settings of tenant {{ $labels.tenant }} are unusable.
          description: Read error in /status. Earlier settings stay in use only until a restart.

      - alert: QueenIcebergTableBehind
        expr: max by (job, tenant, queue) (queen_s3_iceberg_lag_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The Iceberg table of {{ $labels.queue }} has been behind its lake for over 15 minutes.
          description: Read iceberg.lastError of the queue in /status. Mirroring is not affected.

      - alert: QueenGlueBehind
        expr: max by (job) (queen_s3_glue_lag_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: AWS Glue has been behind an Iceberg table for over 15 minutes.
          description: Read glue.lastError of the sink in /status. Mirroring is not affected.

      - alert: QueenIcebergCompactionFailing
        expr: max by (job, tenant, queue) (queen_s3_iceberg_compaction_failing) == 1
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: Compaction of the Iceberg table of {{ $labels.queue }} has been failing for two hours.
          description: Read iceberg.compactionError of the queue in /status. No record is missing.

      # The series does not exist before the first loss, which increase() would therefore miss.
      # This selects series that are new or have changed, and tolerates gaps between scrapes.
      - alert: QueenRecordsLost
        expr: |
          sum by (job, tenant, queue) (
            queen_s3_records_lost_total > 0
            unless
            queen_s3_records_lost_total == last_over_time(queen_s3_records_lost_total[1h] offset 30m)
          )
        labels:
          severity: critical
        annotations:
          summary: Records of queue {{ $labels.queue }} were removed before they were mirrored.
          description: The manifests list them as lost. Set retentionSinkHold or a longer retention.

  # Every node computes these metrics from the log, even if no node runs the sink.
  - name: queen-registered-sinks
    rules:
      - alert: QueenClusterUnconfirmed
        expr: max by (job) (queen_cluster_unconfirmed) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The cluster is unconfirmed, so it runs no sink and no retention.
          description: Run queen status, and then queen cluster confirm.

      - alert: QueenLakeOverdue
        expr: max by (job, tenant, sink) (queen_sink_overdue_queues) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The lake of sink {{ $labels.sink }} lacks overdue records of {{ $value }} queue(s).
          description: Run queen status to find the cause. This is expected during a backfill.

      - alert: QueenTableOverdue
        expr: max by (job, tenant, sink) (queen_sink_overdue_tables) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} Iceberg table(s) of sink {{ $labels.sink }} lack overdue records."
          description: Run queen status to find the cause.

      - alert: QueenLossUnacknowledged
        expr: max by (job, tenant, sink) (queen_sink_unacknowledged_lost_records) > 0
        labels:
          severity: critical
        annotations:
          summary: Sink {{ $labels.sink }} has lost {{ $value }} record(s).
          description: Run queen status, fix the cause, and then run queen sink acknowledge.
