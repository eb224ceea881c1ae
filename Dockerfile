# See docs/deploy.md. The build stage cross-compiles, so other platforms need no emulation.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
# Download the Go version that go.mod requires if the image is older.
ENV GOTOOLCHAIN=auto
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
RUN GOARCH=$TARGETARCH make static
RUN install -D bin/queen-static /out/root/usr/local/bin/queen \
 && install -D -m 644 -t /out/root/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt \
 && install -D -m 644 -t /out/root/usr/share/doc/queen LICENSE \
 && install -d -m 1777 /out/root/tmp \
 && install -d /out/data/raft

FROM scratch
COPY --from=build /out/root /
COPY --from=build --chown=65532:65532 /out/data /var/lib/queen
ENV PATH=/usr/local/bin
ENV QUEEN_RAFT_DIR=/var/lib/queen/raft
# Without authentication the default is loopback, which a published port cannot reach.
ENV QUEEN_BIND_ADDR=0.0.0.0
# Kubernetes can verify runAsNonRoot only for a numeric user.
USER 65532:65532
VOLUME /var/lib/queen/raft
# HTTP clients, the embedded proxy, other nodes, and Kafka clients (with QUEEN_KAFKA_PORT=9092).
EXPOSE 6632 6711 7400 9092
ENTRYPOINT ["/usr/local/bin/queen"]
