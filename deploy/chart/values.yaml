# `queen docs kubernetes` explains how to install, upgrade, back up and restore.

# The number of nodes: 1, 3, 5 or 7. After raising it, add the new members. Before lowering it, remove
# members. No running pod restarts.
replicas: 3

image:
  # Required, unless this chart comes from a release.
  repository: ""
  # The default is the chart's appVersion. To pin a digest, use TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets.
  pullSecrets: []

# Required: a Secret with the keys raft-token, jwt-secret and encryption-key. Make each with
# `openssl rand -hex 32`. A backup cannot be read without the encryption key.
existingSecret: ""

# The sink runs if the bucket has a name.
bucket:
  name: ""
  # Required with a name, such as https://s3.eu-central-1.amazonaws.com.
  endpoint: ""
  region: us-east-1
  # Each cluster that uses the bucket needs its own prefix.
  prefix: queen
  # MinIO and most other stores besides AWS need true.
  pathStyle: false
  # Names, patterns and exclusions, such as "orders,events.*,!events.debug".
  queues: "*"
  # A Secret with the keys access-key and secret-key. Without it, the pods use the role of their service
  # account, or another source of the AWS SDK.
  existingSecret: ""

serviceAccount:
  # The name of an existing account. If it is empty, the chart creates an account.
  existingName: ""
  # For example, eks.amazonaws.com/role-arn: arn:aws:iam::111111111111:role/lake-writer
  annotations: {}

# Any other setting of `queen docs reference/settings`. A value of null restores the binary's default.
settings:
  QUEEN_LOG_FORMAT: json
  # New queues keep their records for seven days. The size of the volumes fits that.
  QUEEN_DEFAULT_RETENTION_SECONDS: 604800
  # These limits keep a node within its memory. Raise both together.
  QUEEN_BODY_MEMORY_MB: 64
  QUEEN_MAX_CONNECTIONS: 2000
  QUEEN_MAX_PARTITIONS: 500000

# Further variables, volumes and mounts of the broker and of gc, as in a pod. Use them for secret settings.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# An upgrade alone cannot change these. See `queen docs operations enlarge-the-volumes`.
storage:
  # For seven days at 1 GiB of records per hour.
  size: 250Gi
  # Empty means the default class. Use block volumes.
  className: ""

resources:
  requests:
    cpu: 1
  limits:
    # Above the worst case of the limits in settings. Without a request, a pod also requests this much.
    memory: 8Gi

tls:
  # For the HTTP, proxy and Kafka ports. With the release "queen" in the namespace "prod", the certificate
  # must be valid for queen.prod.svc and *.queen-peers.prod.svc.
  clients:
    # A Secret with the keys tls.crt and tls.key.
    existingSecret: ""
    # Whether the Secret also has ca.crt, which commands, backups and Prometheus then trust.
    privateCA: true
  # Between the nodes. The certificate must be valid for *.queen-peers, as a server and as a client.
  nodes:
    # A Secret with the keys tls.crt, tls.key and ca.crt.
    existingSecret: ""

kafka:
  enabled: true
  # Where clients reach each pod. The default works inside the Kubernetes cluster. For other clients, give
  # each pod an external address, and use a value such as "$(POD_NAME).kafka.example.com:9092".
  advertisedAddress: ""

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Lets only the nodes reach the raft port.
  enabled: true

monitoring:
  # A PodMonitor and a PrometheusRule need the Prometheus Operator.
  podMonitor: false
  # Required with podMonitor: a Secret with the key token, from `queen token --role metrics`.
  existingSecret: ""
  # The alerts cover all Queen clusters of a Prometheus, so turn them on in only one release.
  alerts: false
  # A ConfigMap that the sidecar of Grafana's chart loads.
  dashboard: false
  # For the PodMonitor and the PrometheusRule, such as release: kube-prometheus-stack.
  labels: {}

backup:
  # In cron's format and in UTC, such as "0 3 * * *". Empty means no backups.
  schedule: ""
  # Required with a schedule: the PersistentVolumeClaim for the backups of this cluster. You create it, so
  # that it outlasts the release. It needs room for keep + 1 backups.
  existingClaim: ""
  keep: 7

# Runs `queen lake gc --delete`, which removes the superseded metadata of Iceberg tables.
gc:
  # In cron's format and in UTC, such as "0 4 * * *". Empty means never.
  schedule: ""
  # A Secret with the keys access-key and secret-key. Without it, the job uses the brokers' credentials.
  # After an erasure, the key needs more permissions: see "Clean up Iceberg tables" in docs/deploy.md.
  existingSecret: ""
  # Longer than your longest query.
  minAge: 24h

restore:
  # Makes the release restore a backup instead of running a cluster. The value is a file on
  # backup.existingClaim, "newest" for the newest file there, or "-" for a file that you send with
  # `kubectl attach`.
  file: ""

# Whether each node must run on its own machine (required), or may share one (preferred).
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Set the three IDs to null if the platform assigns them, as OpenShift does.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
