// Command demo is Queen and an S3 store in one process: it pushes three records, waits until they
// are in the bucket, and shows what is there. Once it is built, it needs no installation and no
// network. Everything it writes is in one directory, whose name it prints.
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
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"queen/internal/config"
	"queen/internal/lake"
	"queen/internal/logline"
	"queen/internal/node"
)

// timeout limits the demo, apart from --keep. A window takes 10 s, plus guard, discovery and
// upload.
const timeout = 60 * time.Second

const bucket = "lake"

func main() {
	dir := flag.String("dir", "",
		"directory for the data and the lake (default: a new temporary directory)")
	keep := flag.Bool("keep", false, "keep pushing orders until interrupted")
	verbose := flag.Bool("v", false, "show the log lines of broker and sink")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	out := os.Stdout
	if quiet, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0); err == nil {
		os.Stdout = quiet // the store prints to it as it starts
	}
	if err := runDemo(ctx, *dir, *verbose, *keep, out); err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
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

// runDemo starts the store and Queen, pushes the sample records and verifies the lake. With keep,
// it continues until parent ends.
func runDemo(parent context.Context, dir string, verbose, keep bool, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()
	dirs, err := makeDirectories(dir)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "The demo's files are in %s\n\n", dirs.root)
	g, err := startGateway(ctx, dirs)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.stop()) }()

	env := settings(g.address, dirs)
	fmt.Fprintln(out, "An S3 store listens on http://"+g.address+". Queen starts with:")
	for _, line := range env {
		fmt.Fprintln(out, "    "+line)
	}
	logs := io.Writer(io.Discard)
	if verbose {
		logs = os.Stderr
	}
	n, err := startQueen(ctx, env, logs)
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
	if err := verifyLake(ctx, dirs, n.URL(), out); err != nil || !keep {
		return err
	}
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	return keepPushing(parent, n.URL(), tick.C, out)
}

// settings returns Queen's environment variables.
func settings(store string, dirs directories) []string {
	return []string{
		"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + dirs.data,
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_ENDPOINT=http://" + store,
		"QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=" + bucket, "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=queen-secret-key",
		"QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=10000", "QUEEN_S3_SAFE_GUARD_MS=1000",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=500",
	}
}

func startQueen(ctx context.Context, env []string, logs io.Writer) (*node.Node, error) {
	c, err := config.FromEnv(env)
	if err != nil {
		return nil, err
	}
	n, err := node.New(node.Options{
		Config: c,
		Now:    time.Now,
		Log:    logline.New(logs, false, time.Now),
		Fatal: func(err error) {
			fmt.Fprintln(os.Stderr, "demo: queen failed:", err)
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
	o := lake.Options{Prefix: "queen", Log: lake.HTTPLog{URL: broker, Client: newHTTPClient()}}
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

// freeAddress finds a port on the loopback that nobody listens on right now.
func freeAddress() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
