# Each job is one cluster, and its name has to contain "queen". Series of the default tenant have no
# tenant label. After a change, run `make deploy-files alerts`.
groups:
  # The leader exports each problem of `queen status` as a series of queen_problem.
  #
  # These alerts cannot wait with `for`, which would start again when the cause changes, as it does
  # when a bucket alternates between two errors. So recording rules measure how long a problem has
  # lasted. All ranges are 70s, which bridges three evaluations without a series: after an election,
  # the new leader has to compute its status and be scraped. An alert ends that long after its problem.
  - name: queen-status
    interval: 15s
    rules:
      # The causes that are left out here have their own alerts, in the next groups.
      - record: job:queen_problem:present
        expr: |
          max by (job, tenant, cause, severity) (
            queen_problem{cause!~"records_lost|stuck_group|missed_messages|dead_letters|upgrade_unfinished"}
          )

      # A problem keeps the start that it had at the last evaluation, and a new problem starts now.
      # But if a problem of the same tenant and severity has just ended, the earlier start counts.
      # A problem that continues does not shorten the wait of another one.
      - record: job:queen_problem:start_timestamp_seconds
        expr: |
          min by (job, tenant, cause, severity) (
              (last_over_time(job:queen_problem:start_timestamp_seconds[70s]) and job:queen_problem:present)
            or
              job:queen_problem:present * time()
            or
              job:queen_problem:present * on (job, tenant, severity) group_left (ended) label_replace(
                min by (job, tenant, severity) (
                  last_over_time(job:queen_problem:start_timestamp_seconds[70s]) unless job:queen_problem:present
                ),
                "ended", "true", "", ""
              )
          )

      # After a restart of Prometheus, a series that has ended stays visible for five minutes. That time must not count.
      - record: job:queen_problem:duration_seconds
        expr: |
          time() - job:queen_problem:start_timestamp_seconds
          and on (job, tenant, cause, severity) timestamp(queen_problem) > time() - 70

      - alert: QueenError
        expr: max_over_time(job:queen_problem:duration_seconds{severity="error"}[70s]) >= 2 * 60
        labels:
          severity: critical
        annotations:
          summary: The status reports the error {{ $labels.cause }}{{ with $labels.tenant }} for tenant {{ . }}{{ end }}.
          description: Run queen status for the details and the advice. See also queen docs reference/status.

      # The alert has the severity of its series.
      - alert: QueenWarning
        expr: max_over_time(job:queen_problem:duration_seconds{severity=~"warning|info"}[70s]) >= 15 * 60
        annotations:
          summary: The status reports the warning {{ $labels.cause }}{{ with $labels.tenant }} for tenant {{ . }}{{ end }}.
          description: Run queen status for the details and the advice. See also queen docs reference/status.

      # This alert does not use the cause lag, because the status replaces that cause whenever it knows a more
      # specific one, such as slow_link or a failed request. A backfill is exempt while it catches up: its oldest
      # record gets younger, or the sink mirrors clearly more records than the cluster receives.
      - alert: QueenLakeFallingBehind
        expr: |
          max by (job, tenant) (max_over_time(queen_sink_overdue_queues[70s])) > 0
          unless max by (job, tenant) (deriv(queen_sink_lag_seconds[30m])) < 0
          unless on (job, tenant) (
            max_over_time(job:queen_problem:present{cause=~"backfill|slow_link"}[70s])
            and on (job, tenant)
              sum by (job, tenant) (rate(queen_s3_records_written_total[30m]))
              > on (job) group_left 1.25 * sum by (job) (rate(queen_messages_pushed_total[30m]))
          )
        for: 30m
        labels:
          severity: critical
          cause: lag
        annotations:
          summary: The lake{{ with $labels.tenant }} of tenant {{ . }}{{ end }} has been falling behind for 30 minutes.
          description: Run queen status for the details and the advice. See also queen docs reference/status.

      - alert: QueenStatusMissing
        expr: max by (job) (queen_raft_leader) == 1 unless on (job) queen_status_age_seconds < 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The leader exports no recent status, so its problems raise no alert.
          description: Run queen status, and read the leader's log. If the command hangs, restart the leader.

  # These alerts replace those above for their causes, because they fire sooner and name the sink, the
  # queue or the group. Every node has their metrics. With max, an alert continues while a node restarts.
  - name: queen-records
    interval: 15s
    rules:
      - alert: QueenRecordsLost
        expr: max by (job, tenant, sink) (queen_sink_unacknowledged_lost_records) > 0
        labels:
          severity: critical
          cause: records_lost
        annotations:
          summary: Sink {{ $labels.sink }} has lost {{ $value }} record(s).
          description: Run queen status, fix the cause, and then run queen sink acknowledge.

      - alert: QueenConsumerGroupStuck
        expr: max by (job, tenant, queue, group, protocol) (queen_consumer_stalled_seconds) >= 300
        for: 1m
        labels:
          severity: warning
          cause: stuck_group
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
          cause: missed_messages
        annotations:
          summary: Group {{ $labels.group }} of queue {{ $labels.queue }} has missed {{ $value }} messages within an hour.
          description: Retention removed them before they were completed. Add consumers, or raise the retention.

      - alert: QueenDeadLettersGrowing
        expr: |
          max by (job, tenant, queue) (queen_dlq_depth_by_queue - min_over_time(queen_dlq_depth_by_queue[1h])) >= 10
        labels:
          severity: warning
          cause: dead_letters
        annotations:
          summary: Queue {{ $labels.queue }} has gained {{ $value }} dead letters within an hour.
          description: Read the errors with queen dlq list, and fix the consumer. Then run queen dlq replay or queen dlq delete.

  # The leader's status does not report these conditions.
  - name: queen-nodes
    interval: 15s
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

      # A node that is back within minutes never fires the alert above.
      - alert: QueenNodeRestarting
        expr: changes(process_start_time_seconds{job=~".*queen.*"}[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in 15 minutes."
          description: Read the end of its log before each start, and check whether it runs out of memory.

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

      - alert: QueenUpgradeUnfinished
        expr: max by (job) (queen_cluster_version) < max by (job) (queen_cluster_version_supported)
        for: 15m
        labels:
          severity: warning
          cause: upgrade_unfinished
        annotations:
          summary: The cluster is still at version {{ $value }}, so the rules of the new version are off.
          description: Run queen status. It names the members that hold the cluster back.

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

      - alert: QueenIcebergCompactionFailing
        expr: max by (job, tenant, queue) (queen_s3_iceberg_compaction_failing) == 1
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: Compaction of the Iceberg table of {{ $labels.queue }} has been failing for two hours.
          description: Read iceberg.compactionError of the queue in /status. No record is missing.
