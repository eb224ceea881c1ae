# Scrapes the pods of the chart's release "queen" in the namespace "queen". Copy the job into your own
# configuration. The rules and the dashboard treat each job as one cluster.
rule_files:
  - ../chart/files/alerts.yaml

scrape_configs:
  - job_name: queen
    metrics_path: /metrics/prometheus
    scrape_interval: 15s
    # The output of `queen token --role metrics`. Without it, there are no series for queues,
    # groups and tenants.
    authorization:
      credentials_file: queen-token
    # Unlike with service discovery, a pod that no longer exists is reported as down.
    static_configs:
      - targets:
          - queen-0.queen-peers.queen.svc:6632
          - queen-1.queen-peers.queen.svc:6632
          - queen-2.queen-peers.queen.svc:6632
