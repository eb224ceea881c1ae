# Unit tests for `promtool test rules`. Samples are one minute apart.
rule_files:
  - ../chart/files/alerts.yaml

tests:
  - name: one node goes down, then all
    interval: 1m
    input_series:
      - series: up{job="queen", instance="n1"}
        values: 0x20
      - series: up{job="queen", instance="n2"}
        values: 1x9 0x10
    alert_rule_test:
      - {alertname: QueenNodeDown, eval_time: 4m, exp_alerts: []}
      - alertname: QueenNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1}
            exp_annotations:
              summary: n1 cannot be scraped.
              description: Read its log. Do not stop another node until it is back.
      - {alertname: QueenDown, eval_time: 11m, exp_alerts: []}
      - alertname: QueenDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen}
            exp_annotations:
              summary: No Queen node can be scraped.
              description: Check the processes, the network and the scrape configuration.

  - name: the job is missing
    interval: 1m
    input_series:
      - series: up{job="other", instance="n1"}
        values: 0x10
    alert_rule_test:
      - {alertname: QueenNodeDown, eval_time: 10m, exp_alerts: []}
      - alertname: QueenDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No Queen node can be scraped.
              description: Check the processes, the network and the scrape configuration.

  - name: an election is tolerated, and another cluster does not hide a lost quorum
    interval: 1m
    input_series:
      - series: queen_raft_leader{job="queen", instance="n1"}
        values: 1 0x5
      - series: queen_raft_leader{job="queen", instance="n2"}
        values: 0 0 1 1 0 0
      - series: queen_raft_leader{job="queen-other", instance="n9"}
        values: 1x6
    alert_rule_test:
      - {alertname: QueenNoLeader, eval_time: 1m, exp_alerts: []}
      - {alertname: QueenNoLeader, eval_time: 3m, exp_alerts: []}
      - alertname: QueenNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen}
            exp_annotations:
              summary: The cluster has no leader and rejects pushes.
              description: A majority of the nodes must run and reach each other. See queen docs troubleshoot lost-quorum.

  - name: the fifth change of leader alerts
    interval: 1m
    input_series:
      - series: queen_raft_leader{job="queen", instance="n1"}
        values: 1 0 1 0 1 0
      - series: queen_raft_leader{job="queen", instance="n2"}
        values: 0 1 0 1 0 1
    alert_rule_test:
      - {alertname: QueenFrequentLeaderChanges, eval_time: 4m, exp_alerts: []}
      - alertname: QueenFrequentLeaderChanges
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen}
            exp_annotations:
              summary: The leader changed more than four times in 15 minutes.
              description: Check for slow disks, CPU throttling and packet loss.

  - name: only a node that stays behind alerts
    interval: 1m
    input_series:
      - series: queen_raft_safe_lag_seconds{job="queen", instance="n1"}
        values: 90x6
      - series: queen_raft_safe_lag_seconds{job="queen", instance="n2"}
        values: 90 90 1x4
    alert_rule_test:
      - {alertname: QueenNodeBehind, eval_time: 4m, exp_alerts: []}
      - alertname: QueenNodeBehind
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1}
            exp_annotations:
              summary: n1 is 1m 30s behind.
              description: Check its connection to the leader, its disk and its clock.

  - name: only a log clock that stays well ahead alerts
    interval: 1m
    input_series:
      - series: queen_raft_clock_ahead_seconds{job="queen", instance="n1"}
        values: 3600x6
      - series: queen_raft_clock_ahead_seconds{job="queen", instance="n2"}
        values: 60 30 0x4
      - series: queen_raft_clock_ahead_seconds{job="queen", instance="n3"}
        values: 2x6
    alert_rule_test:
      - {alertname: QueenLogClockAhead, eval_time: 4m, exp_alerts: []}
      - alertname: QueenLogClockAhead
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1}
            exp_annotations:
              summary: The log clock is 1h 0m 0s ahead of n1.
              description: Check the clocks of all nodes. See queen docs status log-clock-ahead.

  - name: a disk fills up
    interval: 1m
    input_series:
      - series: queen_raft_storage_full{job="queen", instance="n1"}
        values: 0 0 1 1 0
    alert_rule_test:
      - {alertname: QueenStorageFull, eval_time: 1m, exp_alerts: []}
      - alertname: QueenStorageFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, instance: n1}
            exp_annotations:
              summary: n1 rejects pushes because its disk is nearly full.
              description: Set or shorten a retention, or grow the volume.
      - {alertname: QueenStorageFull, eval_time: 4m, exp_alerts: []}

  - name: damage is not repaired
    interval: 1m
    input_series:
      - series: queen_disk_damaged_files{job="queen", instance="n1"}
        values: 0 0 1 1 0
    alert_rule_test:
      - {alertname: QueenFilesDamaged, eval_time: 2m, exp_alerts: []}
      - alertname: QueenFilesDamaged
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, instance: n1}
            exp_annotations:
              summary: n1 has damaged files that it cannot repair.
              description: Run queen status, which names the files and the remedy.

  - name: only a disk that reaches its reserve within six hours is filling
    interval: 1m
    input_series:
      - series: queen_disk_free_bytes{job="queen", instance="fast"}
        values: 8e9x10
      - series: queen_disk_reserve_bytes{job="queen", instance="fast"}
        values: 8e8x10
      - series: queen_disk_growth_bytes_per_second{job="queen", instance="fast"}
        values: 1e6x10
      - series: queen_disk_free_bytes{job="queen", instance="slow"}
        values: 8e10x10
      - series: queen_disk_reserve_bytes{job="queen", instance="slow"}
        values: 8e8x10
      - series: queen_disk_growth_bytes_per_second{job="queen", instance="slow"}
        values: 1e6x10
      - series: queen_disk_free_bytes{job="queen", instance="sawtooth"}
        values: 8e9-1e9x4 8e9-1e9x5
      - series: queen_disk_reserve_bytes{job="queen", instance="sawtooth"}
        values: 8e8x10
      - series: queen_disk_growth_bytes_per_second{job="queen", instance="sawtooth"}
        values: 0x10
      - series: queen_disk_free_bytes{job="queen", instance="full"}
        values: 7e8x10
      - series: queen_disk_reserve_bytes{job="queen", instance="full"}
        values: 8e8x10
      - series: queen_disk_growth_bytes_per_second{job="queen", instance="full"}
        values: 0x10
    alert_rule_test:
      - {alertname: QueenDiskFilling, eval_time: 4m, exp_alerts: []}
      - alertname: QueenDiskFilling
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: fast}
            exp_annotations:
              summary: The disk of fast will be full in 2h 0m 0s.
              description: Set or shorten a retention, or grow the volume. queen queue list shows the largest queues. See queen docs troubleshoot disk-filling-up.

  - name: a disk is low if it stays low, both for its size and in bytes
    interval: 1m
    input_series:
      - series: queen_disk_free_bytes{job="queen", instance="low"}
        values: 3221225472x12
      - series: queen_disk_used_bytes{job="queen", instance="low"}
        values: 5e10x12
      - series: queen_disk_reserve_bytes{job="queen", instance="low"}
        values: 1073741824x12
      - series: queen_disk_free_bytes{job="queen", instance="huge"}
        values: 3e11x12
      - series: queen_disk_used_bytes{job="queen", instance="huge"}
        values: 4e12x12
      - series: queen_disk_reserve_bytes{job="queen", instance="huge"}
        values: 1e9x12
      - series: queen_disk_free_bytes{job="queen", instance="small"}
        values: 5e9x12
      - series: queen_disk_used_bytes{job="queen", instance="small"}
        values: 1e9x12
      - series: queen_disk_reserve_bytes{job="queen", instance="small"}
        values: 1e9x12
      - series: queen_disk_free_bytes{job="queen", instance="sawtooth"}
        values: 8e9-1e9x5 8e9-1e9x5
      - series: queen_disk_used_bytes{job="queen", instance="sawtooth"}
        values: 42e9+1e9x5 42e9+1e9x5
      - series: queen_disk_reserve_bytes{job="queen", instance="sawtooth"}
        values: 1e9x12
    alert_rule_test:
      - {alertname: QueenDiskLow, eval_time: 9m, exp_alerts: []}
      - alertname: QueenDiskLow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: low}
            exp_annotations:
              summary: low can store only 2GiB more.
              description: Set or shorten a retention, or grow the volume. queen queue list shows the largest queues. See queen docs troubleshoot disk-filling-up.

  - name: a limit alerts from 80 %
    interval: 1m
    input_series:
      - series: queen_limit_usage_ratio{job="queen", instance="n1", limit="partitions"}
        values: 0.8x6
      - series: queen_limit_usage_ratio{job="queen", instance="n1", limit="queues"}
        values: 0.79x6
    alert_rule_test:
      - alertname: QueenNearLimit
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, limit: partitions}
            exp_annotations:
              summary: 80% of the limit on partitions is used.
              description: At the limit, requests that would create more are rejected. Run queen status for the remedy.

  - name: a stuck group alerts once although a node restarts, and a slow group does not alert
    interval: 1m
    input_series:
      - series: queen_consumer_stalled_seconds{job="queen", instance="n1", tenant="t1", queue="orders", group="billing"}
        values: 0+60x8 0
      - series: queen_consumer_stalled_seconds{job="queen", instance="n2", tenant="t1", queue="orders", group="billing"}
        values: 0+60x5 0+60x2 0
      - series: queen_consumer_stalled_seconds{job="queen", instance="n1", queue="orders", group="slow"}
        values: 0+60x4 0+60x4
    alert_rule_test:
      - {alertname: QueenConsumerGroupStuck, eval_time: 5m, exp_alerts: []}
      - alertname: QueenConsumerGroupStuck
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, tenant: t1, queue: orders, group: billing}
            exp_annotations:
              summary: Group billing of queue orders has messages waiting, and has completed none for 7m 0s.
              description: Check its consumers, and run queen group describe. If the group is unused, run queen group delete.
      - {alertname: QueenConsumerGroupStuck, eval_time: 9m, exp_alerts: []}

  - name: missed messages alert for an hour
    interval: 1m
    input_series:
      - series: queen_consumer_missed_messages_total{job="queen", instance="n1", queue="orders", group="billing"}
        values: 0 0 777x70
      - series: queen_consumer_missed_messages_total{job="queen", instance="n1", queue="orders", group="old"}
        values: 50x72
    alert_rule_test:
      - {alertname: QueenConsumerMissedMessages, eval_time: 1m, exp_alerts: []}
      - alertname: QueenConsumerMissedMessages
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders, group: billing}
            exp_annotations:
              summary: Group billing of queue orders has missed 777 messages within an hour.
              description: Retention removed them before they were completed. Add consumers, or raise the retention.
      - {alertname: QueenConsumerMissedMessages, eval_time: 63m, exp_alerts: []}

  - name: new dead letters alert for an hour, and old or replayed dead letters do not
    interval: 1m
    input_series:
      - series: queen_dlq_depth_by_queue{job="queen", instance="n1", queue="orders"}
        values: 100 109 114x70
      - series: queen_dlq_depth_by_queue{job="queen", instance="n1", queue="old"}
        values: 5000x72
      - series: queen_dlq_depth_by_queue{job="queen", instance="n1", queue="replayed"}
        values: 0 0 0 50 0x68
    alert_rule_test:
      - {alertname: QueenDeadLettersGrowing, eval_time: 1m, exp_alerts: []}
      - alertname: QueenDeadLettersGrowing
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders}
            exp_annotations:
              summary: Queue orders has gained 14 dead letters within an hour.
              description: Read the errors with queen dlq list, and fix the consumer. Then run queen dlq replay or queen dlq delete.
      - {alertname: QueenDeadLettersGrowing, eval_time: 62m, exp_alerts: []}

  - name: the token of the job expires
    interval: 1m
    input_series:
      - series: queen_metrics_incomplete{job="queen", instance="n1"}
        values: 0 1x30
    alert_rule_test:
      - {alertname: QueenMetricsIncomplete, eval_time: 15m, exp_alerts: []}
      - alertname: QueenMetricsIncomplete
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen}
            exp_annotations:
              summary: The metrics of queen lack series, so other alerts may not fire.
              description: Check the token of the job. See queen docs reference/metrics.

  - name: log lines are dropped once
    interval: 1m
    input_series:
      - series: queen_log_lines_dropped_total{job="queen", instance="n1"}
        values: 0 0 7x30
    alert_rule_test:
      - {alertname: QueenLogLinesDropped, eval_time: 1m, exp_alerts: []}
      - alertname: QueenLogLinesDropped
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1}
            exp_annotations:
              summary: n1 has dropped log lines.
              description: Check the program that reads its stderr.
      - {alertname: QueenLogLinesDropped, eval_time: 20m, exp_alerts: []}

  - name: an unhealthy queue moves to another node
    interval: 1m
    input_series:
      - series: queen_s3_queue_healthy{job="queen", instance="n1", tenant="t1", queue="orders"}
        values: 0 0 0 stale
      - series: queen_s3_queue_healthy{job="queen", instance="n2", tenant="t1", queue="orders"}
        values: _ _ _ 0x5
      - series: queen_s3_queue_healthy{job="queen", instance="n1", queue="orders"}
        values: 1x8
    alert_rule_test:
      - {alertname: QueenQueueNotMirrored, eval_time: 4m, exp_alerts: []}
      - alertname: QueenQueueNotMirrored
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders, tenant: t1}
            exp_annotations:
              summary: Queue orders is not being mirrored, or lags too far.
              description: Run queen status to find the cause, or read the queue's lastError in /status. This is expected during a backfill.

  - name: each tenant alerts separately, even if only one node is affected
    interval: 1m
    input_series:
      - series: queen_s3_healthy{job="queen", instance="n1"}
        values: 0x20
      - series: queen_s3_healthy{job="queen", instance="n2"}
        values: 1x20
      - series: queen_s3_healthy{job="queen", instance="n1", tenant="t1"}
        values: 0x20
      - series: queen_s3_healthy{job="queen", instance="n1", tenant="t2"}
        values: 1x20
    alert_rule_test:
      - {alertname: QueenSinkUnhealthy, eval_time: 14m, exp_alerts: []}
      - alertname: QueenSinkUnhealthy
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen}
            exp_annotations:
              summary: The sink of tenant default is unhealthy.
              description: Run queen status to find the cause. See queen docs troubleshoot.
          - exp_labels: {severity: critical, job: queen, tenant: t1}
            exp_annotations:
              summary: The sink of tenant t1 is unhealthy.
              description: Run queen status to find the cause. See queen docs troubleshoot.

  - name: a misspelled queue alerts, and one that is created soon does not
    interval: 1m
    input_series:
      - series: queen_s3_queue_missing{job="queen", instance="n1", queue="ordres"}
        values: 1x20
      - series: queen_s3_queue_missing{job="queen", instance="n1", queue="new"}
        values: 1x10 stale
    alert_rule_test:
      - {alertname: QueenQueueMissing, eval_time: 14m, exp_alerts: []}
      - alertname: QueenQueueMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: ordres}
            exp_annotations:
              summary: The sink's settings name the queue ordres, which does not exist.
              description: Check the spelling. This is expected until the first push to a new queue.

  - name: one node cannot use a tenant's new settings
    interval: 1m
    input_series:
      - series: queen_s3_settings_applied{job="queen", instance="n1", tenant="t1"}
        values: 0x10
      - series: queen_s3_settings_applied{job="queen", instance="n2", tenant="t1"}
        values: 1x10
      - series: queen_s3_settings_applied{job="queen", instance="n1", tenant="t2"}
        values: 0 0 1x8
    alert_rule_test:
      - {alertname: QueenSinkSettingsNotApplied, eval_time: 4m, exp_alerts: []}
      - alertname: QueenSinkSettingsNotApplied
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, tenant: t1}
            exp_annotations:
              summary: The latest sink settings of tenant t1 are unusable.
              description: Read error in /status. Earlier settings stay in use only until a restart.

  - name: one table is not published
    interval: 1m
    input_series:
      - series: queen_s3_iceberg_lag_seconds{job="queen", instance="n1", queue="orders"}
        values: 0+60x30
      - series: queen_s3_iceberg_lag_seconds{job="queen", instance="n1", queue="clicks"}
        values: 1x30
    alert_rule_test:
      - {alertname: QueenIcebergTableBehind, eval_time: 20m, exp_alerts: []}
      - alertname: QueenIcebergTableBehind
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders}
            exp_annotations:
              summary: The Iceberg table of orders has been behind its lake for over 15 minutes.
              description: Read iceberg.lastError of the queue in /status. Mirroring is not affected.

  - name: one node cannot update Glue
    interval: 1m
    input_series:
      - series: queen_s3_glue_lag_seconds{job="queen", instance="n1"}
        values: 0+60x30
      - series: queen_s3_glue_lag_seconds{job="queen", instance="n2"}
        values: 0x30
    alert_rule_test:
      - {alertname: QueenGlueBehind, eval_time: 15m, exp_alerts: []}
      - alertname: QueenGlueBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen}
            exp_annotations:
              summary: AWS Glue has been behind an Iceberg table for over 15 minutes.
              description: Read glue.lastError of the sink in /status. Mirroring is not affected.

  - name: one compaction keeps failing, and another recovers
    interval: 1m
    input_series:
      - series: queen_s3_iceberg_compaction_failing{job="queen", instance="n1", queue="orders"}
        values: 1x130
      - series: queen_s3_iceberg_compaction_failing{job="queen", instance="n1", queue="clicks"}
        values: 1x60 0x70
    alert_rule_test:
      - {alertname: QueenIcebergCompactionFailing, eval_time: 110m, exp_alerts: []}
      - alertname: QueenIcebergCompactionFailing
        eval_time: 125m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders}
            exp_annotations:
              summary: Compaction of the Iceberg table of orders has been failing for two hours.
              description: Read iceberg.compactionError of the queue in /status. No record is missing.

  - name: the first loss alerts, and so does the next
    interval: 1m
    input_series:
      - series: queen_s3_records_lost_total{job="queen", instance="n1", queue="orders"}
        values: _x5 3x44 8x10
    alert_rule_test:
      - {alertname: QueenRecordsLost, eval_time: 4m, exp_alerts: []}
      - alertname: QueenRecordsLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, queue: orders}
            exp_annotations:
              summary: Records of queue orders were removed before they were mirrored.
              description: The manifests list them as lost. Set retentionSinkHold or a longer retention.
      - {alertname: QueenRecordsLost, eval_time: 40m, exp_alerts: []}
      - alertname: QueenRecordsLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, queue: orders}
            exp_annotations:
              summary: Records of queue orders were removed before they were mirrored.
              description: The manifests list them as lost. Set retentionSinkHold or a longer retention.

  - name: failed scrapes do not repeat an old loss
    interval: 1m
    input_series:
      - series: queen_s3_records_lost_total{job="queen", instance="n1", queue="orders"}
        values: 3x39 stale _x9 3x40
    alert_rule_test:
      - {alertname: QueenRecordsLost, eval_time: 50m, exp_alerts: []}
      - {alertname: QueenRecordsLost, eval_time: 78m, exp_alerts: []}

  - name: a smaller loss after a restart alerts
    interval: 1m
    input_series:
      - series: queen_s3_records_lost_total{job="queen", instance="n1", queue="orders"}
        values: 9x39 stale _x9 2x5
    alert_rule_test:
      - alertname: QueenRecordsLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, queue: orders}
            exp_annotations:
              summary: Records of queue orders were removed before they were mirrored.
              description: The manifests list them as lost. Set retentionSinkHold or a longer retention.

  - name: a certificate alerts before and after it expires, unless it is short-lived or was renewed
    interval: 1m
    input_series:
      - series: queen_tls_expiry_timestamp_seconds{job="queen", instance="n1", port="raft"}
        values: 3600x69 9000000x20
      - series: queen_tls_expiring{job="queen", instance="n1", port="raft"}
        values: 1x69 0x20
      - series: queen_tls_expiry_timestamp_seconds{job="queen", instance="n1", port="client"}
        values: 86400x90
      - series: queen_tls_expiring{job="queen", instance="n1", port="client"}
        values: 0x90
    alert_rule_test:
      - alertname: QueenCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1, port: raft}
            exp_annotations:
              summary: The raft certificate of n1 expires in 30m 0s.
              description: Run queen status, which names the file. Replace it; the node needs no restart.
      - {alertname: QueenCertificateExpired, eval_time: 59m, exp_alerts: []}
      - {alertname: QueenCertificateExpiring, eval_time: 61m, exp_alerts: []}
      - alertname: QueenCertificateExpired
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, instance: n1, port: raft}
            exp_annotations:
              summary: The raft certificate of n1 has expired.
              description: Run queen status, which names the file. Replace it; the node needs no restart.
      - {alertname: QueenCertificateExpired, eval_time: 80m, exp_alerts: []}
      - {alertname: QueenCertificateExpiring, eval_time: 80m, exp_alerts: []}

  - name: a certificate alerts until it becomes valid
    interval: 1m
    input_series:
      - series: queen_tls_not_yet_valid{job="queen", instance="n1", port="client"}
        values: 1x2 0x2
    alert_rule_test:
      - alertname: QueenCertificateNotYetValid
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, instance: n1, port: client}
            exp_annotations:
              summary: The client certificate of n1 is not valid yet.
              description: Check the node's clock. Run queen status, which names the file.
      - {alertname: QueenCertificateNotYetValid, eval_time: 4m, exp_alerts: []}

  - name: a broken renewal alerts, but not a key that follows its certificate within minutes
    interval: 1m
    input_series:
      - series: queen_tls_reload_failing{job="queen", instance="n1", port="client"}
        values: 0 1x2 0x5 1x10
    alert_rule_test:
      - {alertname: QueenCertificateNotReloaded, eval_time: 3m, exp_alerts: []}
      - alertname: QueenCertificateNotReloaded
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1, port: client}
            exp_annotations:
              summary: n1 cannot use the new files of its client certificate.
              description: Run queen status, and correct the files before the node restarts.

  - name: a node alerts until it has the identity provider's keys
    interval: 1m
    input_series:
      - series: queen_jwks_unavailable{job="queen", instance="n1"}
        values: 1x4 0x4
    alert_rule_test:
      - alertname: QueenJWKSUnavailable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, instance: n1}
            exp_annotations:
              summary: n1 cannot verify the identity provider's tokens.
              description: Start the provider, or correct JWT_JWKS_URL. The node's log has the reason.
      - {alertname: QueenJWKSUnavailable, eval_time: 6m, exp_alerts: []}

  - name: a restored cluster alerts until it is confirmed
    interval: 1m
    input_series:
      - series: queen_cluster_unconfirmed{job="queen", instance="n1"}
        values: 1x9 0x10
    alert_rule_test:
      - alertname: QueenClusterUnconfirmed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen}
            exp_annotations:
              summary: The cluster is unconfirmed, so it runs no sink and no retention.
              description: Run queen status, and then queen cluster confirm.
      - {alertname: QueenClusterUnconfirmed, eval_time: 11m, exp_alerts: []}

  - name: a registered sink that no node runs alerts, and its loss alerts until it is acknowledged
    interval: 1m
    input_series:
      - series: queen_sink_overdue_queues{job="queen", instance="n1", sink="default"}
        values: 0x9 2x20 0x200
      - series: queen_sink_overdue_tables{job="queen", instance="n1", sink="default"}
        values: 0x9 1x20 0x200
      - series: queen_sink_unacknowledged_lost_records{job="queen", instance="n1", sink="default"}
        values: 0x19 7x10 stale _x9 7x139 0x30
      - series: queen_sink_unacknowledged_lost_records{job="queen", instance="n2", sink="default"}
        values: 0x19 7x160 0x30
    alert_rule_test:
      - {alertname: QueenLakeOverdue, eval_time: 14m, exp_alerts: []}
      - alertname: QueenLakeOverdue
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, sink: default}
            exp_annotations:
              summary: The lake of sink default lacks overdue records of 2 queue(s).
              description: Run queen status to find the cause. This is expected during a backfill.
      - alertname: QueenTableOverdue
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, sink: default}
            exp_annotations:
              summary: 1 Iceberg table(s) of sink default lack overdue records.
              description: Run queen status to find the cause.
      - {alertname: QueenLakeOverdue, eval_time: 35m, exp_alerts: []}
      - {alertname: QueenLossUnacknowledged, eval_time: 19m, exp_alerts: []}
      - alertname: QueenLossUnacknowledged
        eval_time: 170m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, sink: default}
            exp_annotations:
              summary: Sink default has lost 7 record(s).
              description: Run queen status, fix the cause, and then run queen sink acknowledge.
      - {alertname: QueenLossUnacknowledged, eval_time: 190m, exp_alerts: []}
