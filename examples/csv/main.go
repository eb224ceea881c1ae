// Command csv shows how another program uses Queen's stages. It embeds a broker, pushes each line
// of its standard input to the queue "orders", and mirrors the queue to a bucket as CSV. Each run
// continues where the previous run stopped.
//
// Read pipeline.go first, then format.go. docs/stages.md shows how to run the program.
package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/rs/zerolog"

	"queen/broker"
	"queen/stages"
	"queen/stages/record"
	"queen/upload/s3client"
)

const (
	queueName = "orders"
	sinkName  = "csv"
	keyPrefix = "csv"

	maxLineMiB = 32 // the default limit of a push over HTTP
	memoryMiB  = 64 // for the windows, however large the backlog is
)

func main() {
	dir := flag.String("dir", "csv-data", "the broker's data directory")
	flag.Parse()

	bucket := s3client.Options{
		Endpoint:  os.Getenv("QUEEN_S3_ENDPOINT"),
		Region:    os.Getenv("QUEEN_S3_REGION"),
		Bucket:    os.Getenv("QUEEN_S3_BUCKET"),
		AccessKey: os.Getenv("QUEEN_S3_ACCESS_KEY"),
		SecretKey: s3client.Secret(os.Getenv("QUEEN_S3_SECRET_KEY")),
		PathStyle: true,
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, *dir, bucket, os.Stdin, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, dir string, bucket s3client.Options, in io.Reader, out io.Writer) (err error) {
	b, err := broker.New(broker.Options{
		Dir:    dir,
		NodeID: 1,
		Now:    time.Now,
		Log:    zerolog.Nop(),
		Fatal:  func(err error) { log.Fatal(err) },
	})
	if err != nil {
		return err
	}

	if err := b.Open(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()

	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLineMiB<<20)
	n := 1
	for ; lines.Scan(); n++ {
		payload := bytes.TrimSpace(lines.Bytes())
		if len(payload) == 0 {
			continue
		}
		if _, err := b.Push(ctx, record.DefaultTenant, queueName, "default", payload); err != nil {
			return fmt.Errorf("line %d: %w", n, err)
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d: a payload must be smaller than %d MiB", n, maxLineMiB)
	}
	if err := lines.Err(); err != nil {
		return err
	}

	return mirror(ctx, b, bucket, stages.NewBudget(memoryMiB<<20, nil), out)
}
