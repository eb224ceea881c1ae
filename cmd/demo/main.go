// Command demo runs Queen and an S3 store in one process. It pushes three records, waits until they
// are in the bucket, and shows the bucket's contents. The built program needs no installation and
// no network. All its files are in one directory, whose name it prints.
//
// With --dev, the demo pushes nothing and keeps running until it is interrupted. `make dev` runs it
// this way.
//
// The store is versitygw on a directory, so that each object is a plain file. The demo is a
// separate module because the broker must not link a store.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/cli/client"
	"queen/internal/config"
	"queen/internal/lake"
	"queen/internal/logline"
	"queen/internal/node"
)

// timeout limits the demo. A window stays open for 10 s, and the sink needs a few more seconds to
// notice the records and upload them.
const timeout = 60 * time.Second

const (
	bucket    = "lake"
	accessKey = "queen"
	secretKey = "queen-secret-key"
)

func main() {
	dir := flag.String("dir", "",
		"directory for the data and the lake (default: a new temporary directory)")
	dev := flag.Bool("dev", false, "keep running, with the data in ./"+devDir)
	var ports devPorts
	flag.IntVar(&ports.http, "port", defaultPort, "with --dev: the port of the broker")
	flag.IntVar(&ports.kafka, "kafka-port", defaultKafkaPort, "with --dev: the port for Kafka clients")
	flag.IntVar(&ports.s3, "s3-port", defaultS3Port, "with --dev: the port of the S3 store")
	verbose := flag.Bool("v", false, "show all log lines of broker and sink, not only warnings and errors")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	out := os.Stdout
	if quiet, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0); err == nil {
		os.Stdout = quiet // the store prints to standard output as it starts
	}
	var err error
	if *dev {
		err = runDev(ctx, ports, *verbose, out)
	} else {
		err = runDemo(ctx, *dir, *verbose, out)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "queen:", err)
		os.Exit(1)
	}
}

// directories holds the demo's paths. They are absolute because the store changes the working
// directory.
type directories struct{ root, data, buckets, attributes string }

func makeDirectories(dir string) (directories, error) {
	var err error
	if dir == "" {
		dir, err = os.MkdirTemp("", "queen-demo-")
	} else {
		dir, err = filepath.Abs(dir)
	}
	dirs := directories{
		root:       dir,
		data:       filepath.Join(dir, "queen-data"),
		buckets:    filepath.Join(dir, "s3"),
		attributes: filepath.Join(dir, "attributes"),
	}
	for _, d := range []string{filepath.Join(dirs.buckets, bucket), dirs.attributes} {
		err = errors.Join(err, os.MkdirAll(d, 0o755))
	}
	return dirs, err
}

// runDemo starts the store and Queen, pushes the sample records and verifies the lake.
func runDemo(parent context.Context, dir string, verbose bool, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()
	dirs, err := makeDirectories(dir)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "The demo's files are in %s\n\n", dirs.root)
	store, err := freeAddress(0)
	if err != nil {
		return err
	}
	g, err := startGateway(ctx, store, dirs)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.stop()) }()

	env := append(settings(store, dirs), "PORT=0", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_MAX_WINDOW_MS=10000")
	fmt.Fprintln(out, "An S3 store listens on http://"+store+". Queen starts with:")
	for _, line := range env {
		fmt.Fprintln(out, "    "+line)
	}
	n, err := startQueen(ctx, env, verbose)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Close(context.WithoutCancel(ctx))) }()
	fmt.Fprintf(out, "\nQueen listens on %s. Three records for two partitions of the queue orders:\n", n.URL())
	if err := push(ctx, n.URL(), out); err != nil {
		return err
	}
	if err := waitForWindows(ctx, n.URL(), out); err != nil {
		return err
	}
	if err := printBucket(dirs, out); err != nil {
		return err
	}
	return verifyLake(ctx, dirs, n.URL(), out)
}

// settings returns the environment variables that the demo and `make dev` have in common.
func settings(store string, dirs directories) []string {
	return []string{
		"QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + dirs.data,
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_ENDPOINT=http://" + store, "QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=" + bucket,
		"QUEEN_S3_ACCESS_KEY=" + accessKey, "QUEEN_S3_SECRET_KEY=" + secretKey,
		"QUEEN_S3_START=earliest", "QUEEN_S3_SAFE_GUARD_MS=1000", "QUEEN_S3_DISCOVERY_INTERVAL_MS=500",
	}
}

func startQueen(ctx context.Context, env []string, verbose bool) (*node.Node, error) {
	c, err := config.FromEnv(env)
	if err != nil {
		return nil, err
	}
	log := logline.New(os.Stderr, false, time.Now)
	if !verbose {
		log = log.Level(zerolog.WarnLevel)
	}
	n, err := node.New(node.Options{
		Config: c,
		Now:    time.Now,
		Log:    log,
		Fatal: func(err error) {
			fmt.Fprintln(os.Stderr, "queen: fatal:", err)
			os.Exit(1)
		},
	})
	if err != nil {
		return nil, err
	}
	return n, n.Open(ctx)
}

// verifyLake reads the lake back and compares every record with the broker's log.
func verifyLake(ctx context.Context, dirs directories, broker string, out io.Writer) error {
	address, err := client.ParseAddress(broker)
	if err != nil {
		return err
	}
	c, err := client.New(client.Options{URL: address})
	if err != nil {
		return err
	}
	o := lake.Options{Prefix: "queen", Log: c.Log()}
	summary, err := lake.Verify(ctx, lake.Dir(filepath.Join(dirs.buckets, bucket)), o, func(problem lake.Problem) {
		fmt.Fprintln(out, problem)
	})
	if err != nil {
		return err
	}
	if summary.Problems > 0 || summary.Records != int64(len(sampleRecords())) {
		return fmt.Errorf("lake verification failed: %s", summary)
	}
	fmt.Fprintf(out, "\nqueen lake verify --broker: ok: %s\n", summary)
	return nil
}
