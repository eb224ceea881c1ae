package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strconv"
	"syscall"
)

// devDir is where `make dev` keeps the log and the lake, relative to the working directory.
const devDir = "queen-dev"

// Default ports of `make dev`. The store avoids 9000, which MinIO and ClickHouse use.
const (
	defaultPort      = 6632
	defaultKafkaPort = 9092
	defaultS3Port    = 6639
)

// devPorts holds the ports of `make dev`. Port 0 selects a free port.
type devPorts struct{ http, kafka, s3 int }

// devBanner is printed at startup. Its commands must work when pasted into a shell in the root of
// the repository, with no environment variables set.
const devBanner = `
Queen is running, and mirrors every queue to a local S3 store.

  Console   %[1]s/
  Kafka     %[9]s (see docs/kafka.md)
  S3 store  http://%[2]s (bucket %[3]s, access key %[4]s, secret key %[5]s)
  Data      %[6]s (kept between runs; delete it to start over)

In a second terminal, in this directory, push a file with one JSON value per line:

  bin/queen push orders examples/orders.jsonl%[7]s

Within about ten seconds, the records are in the lake. Print them, or query them with DuckDB:

  bin/queen lake cat %[8]s
  duckdb -c "$(bin/queen lake ddl --for duckdb %[8]s) SELECT * FROM orders"

Press Ctrl-C to stop.
`

// runDev runs the store and Queen until ctx ends.
func runDev(ctx context.Context, ports devPorts, verbose bool, out io.Writer) (err error) {
	if _, err := checkPort(ports.http, "PORT"); err != nil {
		return err
	}
	if _, err := checkPort(ports.kafka, "KAFKA_PORT"); err != nil {
		return err
	}
	store, err := checkPort(ports.s3, "S3_PORT")
	if err != nil {
		return err
	}
	dirs, err := makeDirectories(devDir)
	if err != nil {
		return err
	}
	g, err := startGateway(ctx, store, dirs)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.stop()) }()

	env := append(settings(store, dirs),
		"PORT="+strconv.Itoa(ports.http), "QUEEN_KAFKA_PORT="+strconv.Itoa(ports.kafka),
		"QUEEN_S3_QUEUES=*", "QUEEN_S3_MAX_WINDOW_MS=2000")
	n, err := startQueen(ctx, env, verbose)
	if err != nil {
		return err
	}
	brokerFlag := ""
	if ports.http != defaultPort {
		brokerFlag = " --broker " + n.Addr().String()
	}
	lakeDir := filepath.Join(devDir, filepath.Base(dirs.buckets), bucket)
	fmt.Fprintf(out, devBanner, n.URL(), store, bucket, accessKey, secretKey, dirs.root, brokerFlag, lakeDir,
		n.KafkaAddr())

	<-ctx.Done()
	fmt.Fprintln(out, "\nStopping. Records that are not in the lake yet are mirrored after the next start.")
	return n.Close(context.WithoutCancel(ctx))
}

// checkPort returns the loopback address of port. If the port is in use, the error says which
// variable of `make dev` selects another port.
func checkPort(port int, variable string) (string, error) {
	address, err := freeAddress(port)
	if errors.Is(err, syscall.EADDRINUSE) {
		return "", fmt.Errorf("port %d is in use: stop the program that listens on it, "+
			"or choose another port with make dev %s=%d", port, variable, port+100)
	}
	return address, err
}

// freeAddress returns the loopback address of port, and fails if the port is in use. Port 0 selects
// a free port.
func freeAddress(port int) (string, error) {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
