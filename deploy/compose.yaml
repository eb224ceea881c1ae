# One broker that mirrors the queue "orders" to versitygw, an S3 server. It is for trying Queen out:
# there is no authentication, and the secret key of the bucket is public. See docs/deploy.md.
name: queen-s3

services:
  s3:
    image: versity/versitygw:v1.8.0
    command: [posix, /data]
    restart: unless-stopped
    environment:
      ROOT_ACCESS_KEY: queen
      ROOT_SECRET_KEY: queen-secret-key
      VGW_HEALTH: /health
      VGW_QUIET: "true"
    volumes:
      # Each directory in /data is a bucket, so this mount creates the bucket "lake".
      - lake:/data/lake
    healthcheck:
      test: [CMD, wget, -q, -O, "-", "http://127.0.0.1:7070/health"]
      interval: 2s
      retries: 30

  queen:
    build: ..
    # A node exits after an error that only a restart can fix, such as a disk that hangs.
    restart: unless-stopped
    environment:
      QUEEN_S3_EMBEDDED: "true"
      QUEEN_S3_QUEUES: orders
      QUEEN_S3_ENDPOINT: http://s3:7070
      QUEEN_S3_REGION: us-east-1
      QUEEN_S3_PATH_STYLE: "true"
      QUEEN_S3_BUCKET: lake
      QUEEN_S3_ACCESS_KEY: queen
      QUEEN_S3_SECRET_KEY: queen-secret-key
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
      s3:
        condition: service_healthy

volumes:
  lake:
  queen-data:
