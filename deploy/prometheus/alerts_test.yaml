# Unit tests for `promtool test rules`.
rule_files:
  - ../chart/files/alerts.yaml

evaluation_interval: 15s

tests:
  - name: an error is critical after two minutes, and the alert ends a minute after its last sample
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="access_denied", severity="error"}
        values: 1x12 stale
    alert_rule_test:
      - {alertname: QueenError, eval_time: 1m45s, exp_alerts: []}
      - alertname: QueenError
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: access_denied}
            exp_annotations:
              summary: The status reports the error access_denied.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: access_denied}
            exp_annotations:
              summary: The status reports the error access_denied.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - {alertname: QueenError, eval_time: 4m15s, exp_alerts: []}

  - name: a shorter error never alerts, nor does one that returns after a pause
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="stale", severity="error"}
        values: 1x7 stale _x3 1x7 stale
    alert_rule_test:
      - {alertname: QueenError, eval_time: 2m, exp_alerts: []}
      - {alertname: QueenError, eval_time: 2m15s, exp_alerts: []}
      - {alertname: QueenError, eval_time: 2m45s, exp_alerts: []}
      - {alertname: QueenError, eval_time: 3m, exp_alerts: []}
      - {alertname: QueenError, eval_time: 4m45s, exp_alerts: []}
      - {alertname: QueenError, eval_time: 5m, exp_alerts: []}

  - name: a change of leader restarts no wait and interrupts no alert
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="disk_full", severity="error"}
        values: 1x3 stale _x13 1x9
      - series: queen_problem{job="queen", instance="n2", cause="disk_full", severity="error"}
        values: _x7 1x7 stale
    alert_rule_test:
      - {alertname: QueenError, eval_time: 1m45s, exp_alerts: []}
      - alertname: QueenError
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: disk_full}
            exp_annotations:
              summary: The status reports the error disk_full.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 4m15s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: disk_full}
            exp_annotations:
              summary: The status reports the error disk_full.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 4m30s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: disk_full}
            exp_annotations:
              summary: The status reports the error disk_full.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: a change of cause restarts no wait, whether the causes overlap or leave a gap
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="error"}
        values: 1x3 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_unreachable", severity="error"}
        values: _x2 1x3 stale
      - series: queen_problem{job="queen", instance="n1", cause="access_denied", severity="error"}
        values: _x8 1x20 stale
      - series: queen_problem{job="queen", instance="n1", cause="missing_bucket", severity="error"}
        values: _x29 1x9
    alert_rule_test:
      - {alertname: QueenError, eval_time: 1m45s, exp_alerts: []}
      - alertname: QueenError
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: access_denied}
            exp_annotations:
              summary: The status reports the error access_denied.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 7m15s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: access_denied}
            exp_annotations:
              summary: The status reports the error access_denied.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
          - exp_labels: {severity: critical, job: queen, cause: missing_bucket}
            exp_annotations:
              summary: The status reports the error missing_bucket.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 8m15s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: missing_bucket}
            exp_annotations:
              summary: The status reports the error missing_bucket.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: an error that continues neither shortens nor hides the wait of others
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="unconfirmed", severity="error"}
        values: 1x60
      - series: queen_problem{job="queen", instance="n1", cause="stale", severity="error"}
        values: _x12 1 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="error"}
        values: _x24 1x4 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_unreachable", severity="error"}
        values: _x29 1x20
    alert_rule_test:
      - alertname: QueenError
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: unconfirmed}
            exp_annotations:
              summary: The status reports the error unconfirmed.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 7m45s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: unconfirmed}
            exp_annotations:
              summary: The status reports the error unconfirmed.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenError
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: unconfirmed}
            exp_annotations:
              summary: The status reports the error unconfirmed.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
          - exp_labels: {severity: critical, job: queen, cause: bucket_unreachable}
            exp_annotations:
              summary: The status reports the error bucket_unreachable.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: each cluster, tenant and severity has its own wait
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="error", tenant="t1"}
        values: 1x12 stale
      - series: queen_problem{job="queen-other", instance="n9", cause="bucket_error", severity="error"}
        values: 1x12 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="warning"}
        values: 1x11 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="error"}
        values: _x12 1x20
    alert_rule_test:
      - alertname: QueenError
        eval_time: 3m30s
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: bucket_error, tenant: t1}
            exp_annotations:
              summary: The status reports the error bucket_error for tenant t1.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
          - exp_labels: {severity: critical, job: queen-other, cause: bucket_error}
            exp_annotations:
              summary: The status reports the error bucket_error.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - {alertname: QueenError, eval_time: 4m45s, exp_alerts: []}
      - alertname: QueenError
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen, cause: bucket_error}
            exp_annotations:
              summary: The status reports the error bucket_error.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: a warning alerts after 15 minutes, across causes and leaders, and so does an info
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="node_down", severity="warning"}
        values: 1x39 stale
      - series: queen_problem{job="queen", instance="n2", cause="node_behind", severity="warning"}
        values: _x42 1x40
      - series: queen_problem{job="queen", instance="n1", cause="backfill", severity="info"}
        values: 1x39 stale
      - series: queen_problem{job="queen", instance="n2", cause="backfill", severity="info"}
        values: _x42 1x100
    alert_rule_test:
      - {alertname: QueenWarning, eval_time: 14m45s, exp_alerts: []}
      - alertname: QueenWarning
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, cause: node_behind}
            exp_annotations:
              summary: The status reports the warning node_behind.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
          - exp_labels: {severity: info, job: queen, cause: backfill}
            exp_annotations:
              summary: The status reports the warning backfill.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - alertname: QueenWarning
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: info, job: queen, cause: backfill}
            exp_annotations:
              summary: The status reports the warning backfill.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - {alertname: QueenError, eval_time: 35m, exp_alerts: []}
      - {alertname: QueenLakeFallingBehind, eval_time: 35m, exp_alerts: []}

  - name: lag is critical after 30 minutes, although other causes replace it and a node restarts
    interval: 1m
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="lag", severity="warning"}
        values: 1x9 stale _x2 1x9 stale
      - series: queen_problem{job="queen", instance="n1", cause="bucket_error", severity="error"}
        values: _x10 1 stale
      - series: queen_problem{job="queen", instance="n1", cause="slow_link", severity="warning"}
        values: _x24 1x16 stale
      - series: queen_sink_overdue_queues{job="queen", instance="n1", sink="default"}
        values: 1x19 stale
      - series: queen_sink_overdue_queues{job="queen", instance="n2", sink="default"}
        values: 1x40 0x10
      - series: queen_sink_lag_seconds{job="queen", instance="n2", sink="default"}
        values: 700+60x40 0x10
    alert_rule_test:
      - {alertname: QueenLakeFallingBehind, eval_time: 29m45s, exp_alerts: []}
      - alertname: QueenLakeFallingBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, cause: lag, job: queen}
            exp_annotations:
              summary: The lake has been falling behind for 30 minutes.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
      - {alertname: QueenLakeFallingBehind, eval_time: 42m, exp_alerts: []}

  # In queen-old, queues that are not mirrored receive more records than the sink writes. In queen-dense, the records
  # of the backlog were pushed faster than the sink writes them, so the oldest one gets older.
  - name: a backfill is critical only if it does not catch up
    interval: 1m
    input_series:
      - series: queen_sink_overdue_queues{job="queen-old", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen-old", instance="n1", sink="default"}
        values: 90000-600x60
      - series: queen_s3_records_written_total{job="queen-old", instance="n1", queue="orders"}
        values: 0+50x60
      - series: queen_messages_pushed_total{job="queen-old", instance="n1"}
        values: 0+100x60
      - series: queen_problem{job="queen-dense", instance="n1", cause="backfill", severity="info"}
        values: 1x60
      - series: queen_problem{job="queen-overloaded", instance="n1", cause="backfill", severity="info"}
        values: 1x60
      - series: queen_sink_overdue_queues{job="queen-dense", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen-dense", instance="n1", sink="default"}
        values: 700+30x60
      - series: queen_s3_records_written_total{job="queen-dense", instance="n1", queue="orders"}
        values: 0+200x60
      - series: queen_messages_pushed_total{job="queen-dense", instance="n1"}
        values: 0+100x60
      - series: queen_sink_overdue_queues{job="queen-overloaded", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen-overloaded", instance="n1", sink="default"}
        values: 700+6x60
      - series: queen_s3_records_written_total{job="queen-overloaded", instance="n1", queue="orders"}
        values: 0+90x60
      - series: queen_messages_pushed_total{job="queen-overloaded", instance="n1"}
        values: 0+100x60
    alert_rule_test:
      - alertname: QueenLakeFallingBehind
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, cause: lag, job: queen-overloaded}
            exp_annotations:
              summary: The lake has been falling behind for 30 minutes.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: neither the windows of a busy queue nor the backfill of another tenant hide an overloaded sink
    interval: 1m
    input_series:
      - series: queen_sink_overdue_queues{job="queen", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen", instance="n1", sink="default"}
        values: 700+30x60
      - series: queen_s3_records_written_total{job="queen", instance="n1", queue="orders"}
        values: 0x4 300000x4 600000x4 900000x4 1200000x4 1500000x4 1800000x4 2100000x4 2400000x4 2700000x4 3000000x4 3300000x4 3600000x4
      - series: queen_messages_pushed_total{job="queen", instance="n1"}
        values: 0+60600x60
      - series: queen_problem{job="queen", instance="n1", cause="backfill", severity="info"}
        values: 1x60
      - series: queen_problem{job="queen-b", instance="n1", cause="backfill", severity="info"}
        values: 1x60
      - series: queen_problem{job="queen-b", tenant="b", instance="n1", cause="backfill", severity="info"}
        values: 1x60
      - series: queen_sink_overdue_queues{job="queen-b", tenant="b", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen-b", tenant="b", instance="n1", sink="default"}
        values: 700+30x60
      - series: queen_s3_records_written_total{job="queen-b", tenant="b", instance="n1", queue="orders"}
        values: 0+50x60
      - series: queen_s3_records_written_total{job="queen-b", instance="n1", queue="orders"}
        values: 0+9000x60
      - series: queen_messages_pushed_total{job="queen-b", instance="n1"}
        values: 0+100x60
    alert_rule_test:
      - alertname: QueenLakeFallingBehind
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, cause: lag, job: queen}
            exp_annotations:
              summary: The lake has been falling behind for 30 minutes.
              description: Run queen status for the details and the advice. See also queen docs reference/status.
          - exp_labels: {severity: critical, cause: lag, job: queen-b, tenant: b}
            exp_annotations:
              summary: The lake of tenant b has been falling behind for 30 minutes.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  - name: the batches of a healthy queue do not hide a queue that is stuck
    interval: 1m
    input_series:
      - series: queen_sink_overdue_queues{job="queen", instance="n1", sink="default"}
        values: 1x60
      - series: queen_sink_lag_seconds{job="queen", instance="n1", sink="default"}
        values: 700+60x60
      - series: queen_messages_pushed_total{job="queen", instance="n1"}
        values: 0 1000x59
      - series: queen_s3_records_written_total{job="queen", instance="n1", queue="batch"}
        values: 0x9 1000x50
    alert_rule_test:
      - alertname: QueenLakeFallingBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, cause: lag, job: queen}
            exp_annotations:
              summary: The lake has been falling behind for 30 minutes.
              description: Run queen status for the details and the advice. See also queen docs reference/status.

  # A restart of Prometheus writes no staleness marker.
  - name: a short error before a restart of Prometheus does not alert
    interval: 15s
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="bucket_unreachable", severity="error"}
        values: 1 1
    alert_rule_test:
      - {alertname: QueenError, eval_time: 2m30s, exp_alerts: []}
      - {alertname: QueenError, eval_time: 5m, exp_alerts: []}

  - name: a cause with its own alert raises no general one
    interval: 1m
    input_series:
      - series: queen_problem{job="queen", instance="n1", cause="stuck_group", severity="warning"}
        values: 1x20
      - series: queen_problem{job="queen", instance="n1", cause="missed_messages", severity="warning"}
        values: 1x20
      - series: queen_problem{job="queen", instance="n1", cause="dead_letters", severity="warning"}
        values: 1x20
      - series: queen_problem{job="queen", instance="n1", cause="records_lost", severity="error"}
        values: 1x20
    alert_rule_test:
      - {alertname: QueenError, eval_time: 20m, exp_alerts: []}
      - {alertname: QueenWarning, eval_time: 20m, exp_alerts: []}

  - name: a leader alerts if its status is old or absent
    interval: 1m
    input_series:
      - series: queen_raft_leader{job="queen", instance="n1"}
        values: 1x10
      - series: queen_raft_leader{job="queen-hung", instance="n1"}
        values: 1x10
      - series: queen_raft_leader{job="queen-absent", instance="n1"}
        values: 1x10
      - series: queen_status_age_seconds{job="queen", instance="n1"}
        values: 5 stale 5x8
      - series: queen_status_age_seconds{job="queen-hung", instance="n1"}
        values: 0+60x10
    alert_rule_test:
      - {alertname: QueenStatusMissing, eval_time: 1m45s, exp_alerts: []}
      - alertname: QueenStatusMissing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: queen-hung}
            exp_annotations:
              summary: The leader exports no recent status, so its problems raise no alert.
              description: Run queen status, and read the leader's log. If the command hangs, restart the leader.
          - exp_labels: {severity: critical, job: queen-absent}
            exp_annotations:
              summary: The leader exports no recent status, so its problems raise no alert.
              description: Run queen status, and read the leader's log. If the command hangs, restart the leader.

  - name: a loss alerts at once, and until it is acknowledged
    interval: 1m
    input_series:
      - series: queen_sink_unacknowledged_lost_records{job="queen", instance="n1", sink="default"}
        values: 0 0 7 stale _ 7x4 0
      - series: queen_sink_unacknowledged_lost_records{job="queen", instance="n2", sink="default"}
        values: 0 0 7x7 0
    alert_rule_test:
      - {alertname: QueenRecordsLost, eval_time: 1m45s, exp_alerts: []}
      - alertname: QueenRecordsLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: records_lost, job: queen, sink: default}
            exp_annotations:
              summary: Sink default has lost 7 record(s).
              description: Run queen status, fix the cause, and then run queen sink acknowledge.
      - alertname: QueenRecordsLost
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, cause: records_lost, job: queen, sink: default}
            exp_annotations:
              summary: Sink default has lost 7 record(s).
              description: Run queen status, fix the cause, and then run queen sink acknowledge.
      - {alertname: QueenRecordsLost, eval_time: 10m, exp_alerts: []}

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

  - name: the fourth start of a node in 15 minutes alerts, but neither rolling restarts nor other programs do
    interval: 1m
    input_series:
      - series: process_start_time_seconds{job="queen", instance="n1"}
        values: 1 60 stale 180 240 _ 360x20
      - series: process_start_time_seconds{job="queen", instance="n2"}
        values: 1 1 120 120 240 240 360x20
      - series: process_start_time_seconds{job="other", instance="o1"}
        values: 0+60x26
    alert_rule_test:
      - {alertname: QueenNodeRestarting, eval_time: 5m, exp_alerts: []}
      - alertname: QueenNodeRestarting
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, instance: n1}
            exp_annotations:
              summary: n1 has started 4 times in 15 minutes.
              description: Read the end of its log before each start, and check whether it runs out of memory.
      - {alertname: QueenNodeRestarting, eval_time: 16m, exp_alerts: []}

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
          - exp_labels: {severity: warning, cause: stuck_group, job: queen, tenant: t1, queue: orders, group: billing}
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
          - exp_labels: {severity: warning, cause: missed_messages, job: queen, queue: orders, group: billing}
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
          - exp_labels: {severity: warning, cause: dead_letters, job: queen, queue: orders}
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

  - name: an upgrade stays unfinished for half an hour
    interval: 1m
    input_series:
      - series: queen_cluster_version{job="queen", instance="n1"}
        values: 9x30 10x10
      - series: queen_cluster_version_supported{job="queen", instance="n1"}
        values: 10x41
    alert_rule_test:
      - {alertname: QueenUpgradeUnfinished, eval_time: 14m, exp_alerts: []}
      - alertname: QueenUpgradeUnfinished
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cause: upgrade_unfinished, job: queen}
            exp_annotations:
              summary: The cluster is still at version 9, so the rules of the new version are off.
              description: Run queen status. It names the members that hold the cluster back.
      - {alertname: QueenUpgradeUnfinished, eval_time: 32m, exp_alerts: []}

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
