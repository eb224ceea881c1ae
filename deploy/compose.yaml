# One broker that mirrors the queue "orders" to MinIO. It is for trying Queen out: there is no
# authentication, and the password of MinIO is public. See docs/deploy.md.
name: queen-s3

services:
  minio:
    image: minio/minio:RELEASE.2025-01-20T14-49-07Z
    command: [server, /data]
    environment:
      MINIO_ROOT_USER: queen
      MINIO_ROOT_PASSWORD: queen-secret-key
    volumes:
      - minio-data:/data
    healthcheck:
      test: [CMD, mc, ready, local]
      interval: 2s
      retries: 30

  # Creates the bucket and exits.
  mc:
    image: minio/mc:RELEASE.2025-08-13T08-35-41Z
    command: [mb, --ignore-existing, m/lake]
    environment:
      MC_HOST_m: http://queen:queen-secret-key@minio:9000
    depends_on:
      minio:
        condition: service_healthy

  queen:
    build: ..
    environment:
      QUEEN_S3_EMBEDDED: "true"
      QUEEN_S3_QUEUES: orders
      QUEEN_S3_ENDPOINT: http://minio:9000
      QUEEN_S3_REGION: us-east-1
      QUEEN_S3_PATH_STYLE: "true"
      QUEEN_S3_BUCKET: lake
      QUEEN_S3_ACCESS_KEY: queen
      QUEEN_S3_SECRET_KEY: queen-secret-key
      QUEEN_S3_START: earliest
      QUEEN_S3_MAX_WINDOW_MS: "10000"
      QUEEN_KAFKA_PORT: "9092"
      # The address at which Kafka clients reach the broker. For clients in other containers of
      # this file, use queen:9092 instead.
      QUEEN_KAFKA_ADVERTISED_ADDR: 127.0.0.1:9092
    ports:
      - 127.0.0.1:6632:6632
      - 127.0.0.1:9092:9092
    volumes:
      - queen-data:/var/lib/queen/raft
    # Longer than QUEEN_S3_SHUTDOWN_GRACE_MS (30 s).
    stop_grace_period: 60s
    depends_on:
      mc:
        condition: service_completed_successfully

volumes:
  minio-data:
  queen-data:
