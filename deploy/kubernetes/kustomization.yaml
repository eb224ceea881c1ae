# A cluster of three nodes. Set the image and the bucket here, and create the Secret first: see
# docs/deploy.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - statefulset.yaml
  - services.yaml
  - disruptionbudget.yaml
  - networkpolicy.yaml

images:
  - name: queen
    newName: registry.example.com/queen
    newTag: 0.1.0

# Any setting of docs/reference/settings.md. Applying a change restarts the pods one at a time.
configMapGenerator:
  - name: queen
    literals:
      - JWT_ENABLED=true
      - QUEEN_LOG_FORMAT=json
      - QUEEN_S3_EMBEDDED=true
      - QUEEN_S3_QUEUES=*
      - QUEEN_S3_START=earliest
      - QUEEN_S3_ENDPOINT=https://s3.example.com
      - QUEEN_S3_REGION=us-east-1
      - QUEEN_S3_PATH_STYLE=true
      - QUEEN_S3_BUCKET=lake
      # New queues keep their records for seven days. The volumes in statefulset.yaml fit that.
      - QUEEN_DEFAULT_RETENTION_SECONDS=604800
      # These limits keep a node within the memory in statefulset.yaml. Raise both together.
      - QUEEN_BODY_MEMORY_MB=64
      - QUEEN_MAX_CONNECTIONS=2000
      - QUEEN_MAX_PARTITIONS=500000
      - GOMEMLIMIT=4800MiB
