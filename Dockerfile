# See docs/deploy.md. The build stage cross-compiles, so other platforms need no emulation.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
# Download the Go version that go.mod names if the image is older.
ENV GOTOOLCHAIN=auto
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
ARG COMMIT
RUN GOARCH=$TARGETARCH make static COMMIT=$COMMIT
RUN install -D bin/queen-static /out/root/usr/local/bin/queen \
 && install -D -m 644 -t /out/root/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt \
 && install -D -m 644 -t /out/root/usr/share/doc/queen LICENSE \
 && install -d -m 1777 /out/root/tmp \
 && install -d /out/data/raft

FROM scratch
COPY --from=build /out/root /
COPY --from=build --chown=65532:65532 /out/data /var/lib/queen
# `make image` sets these two.
ARG VERSION
ARG COMMIT
LABEL org.opencontainers.image.title=Queen \
      org.opencontainers.image.description="A message broker with an exactly-once S3 sink" \
      org.opencontainers.image.licenses=Apache-2.0 \
      org.opencontainers.image.version=$VERSION \
      org.opencontainers.image.revision=$COMMIT
ENV PATH=/usr/local/bin
ENV QUEEN_RAFT_DIR=/var/lib/queen/raft
# Without authentication the default is loopback, which a published port cannot reach.
ENV QUEEN_BIND_ADDR=0.0.0.0
# There is no USER, because only root can take over a directory of the host. Each command does that
# first, and then continues as this user.
ENV QUEEN_RUN_AS=65532:65532
# The volume is the parent of the data directory, so that a mount at either path holds the log. A volume
# at the data directory would hide that part of a mount at the parent.
VOLUME /var/lib/queen
WORKDIR /var/lib/queen
# HTTP clients, the embedded proxy, other nodes, and Kafka clients (with QUEEN_KAFKA_PORT=9092).
EXPOSE 6632 6711 7400 9092
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["/usr/local/bin/queen", "health"]
ENTRYPOINT ["/usr/local/bin/queen"]
