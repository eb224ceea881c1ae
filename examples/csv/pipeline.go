package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/reugn/go-streams/flow"

	"queen/broker"
	"queen/commit"
	"queen/encode"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
	"queen/window"
)

// mirror writes the records of the queue that are not in the bucket yet, exactly once.
func mirror(ctx context.Context, b *broker.Broker, bucket s3client.Options, out io.Writer) error {
	client, err := s3client.New(bucket)
	if err != nil {
		return err
	}
	defer client.Close()
	log := b.Log(tenant)
	queue, found := b.Queues(tenant, sinkName).Find(queueName)
	if !found {
		return fmt.Errorf("queue %q does not exist: push a record first", queueName)
	}

	// The sink lease makes this process the only writer of the queue's windows. Each intent and
	// each commit renews the lease, so a window has 10 minutes for its upload.
	store := &commit.Store{
		KV:       b.KV(tenant),
		Log:      log,
		Now:      time.Now,
		Sink:     sinkName,
		Instance: "example",
		TTL:      10 * time.Minute,
	}
	keys := commit.NewKeys(sinkName, record.EscapeName(queueName))
	lease := commit.NewLease(store, keys, fmt.Sprintf("%016x", rand.Uint64()))
	claim, err := lease.Acquire(ctx, true) // true: take the lease over from an earlier run
	if err != nil {
		return err
	}
	if !claim.Held {
		return fmt.Errorf("%s is mirroring the queue", claim.Holder)
	}

	// The ledger knows the last committed window, and any window that a failed run left unfinished.
	ledger := commit.NewLedger(lease, queue, nil)
	position, err := ledger.Recover(ctx, func() (record.Micros, error) { return record.Beginning, nil })
	if err != nil {
		return err
	}
	// Without a MaxAge, the last window closes as soon as the source has read the whole log.
	rules := window.Rules{Target: 16 << 20, Align: window.Hour}
	cutter, err := window.New(rules, position.At, position.K+1, position.Redo)
	if err != nil {
		return err
	}

	format := csvFormat{}
	opts := commit.Options{
		Ledger:     ledger,
		WindowLock: commit.NewWindowLock(),
		Output: commit.OutputSpec{
			Format:      format.Name(),
			Compression: format.Compression(),
			Writer:      format.Writer(),
			Encoder:     format.Encoder(),
			Layout:      "merged",
			Align:       string(rules.Align),
			Prefix:      keyPrefix,
			Bucket:      bucket.Bucket,
			Endpoint:    bucket.Endpoint,
		},
	}
	headers := source.Headers{Log: log, Queue: queue.ID, From: cutter.From()}
	workers := func(*stages.Job) int { return 1 }
	encoder := encode.New(encode.Registry{format}, log.Bodies, workers, &stages.ChunkPool{}, tenant)
	uploader := upload.NewStage(upload.StageOptions{
		Client:    client.WithPermit(lease.Check), // send nothing once the lease has expired
		Sink:      sinkName,
		Tenant:    tenant,
		Threshold: 16 << 20,
		Describe: func(_, _ string) (ext, contentType string, err error) {
			return format.Ext(), format.ContentType(), nil
		},
	})
	defer uploader.Close()

	// report shows that a go-streams operator can stand between two stages. A parallelism of 1
	// keeps the windows in order.
	report := flow.NewMap(func(up *stages.Uploaded) *stages.Uploaded {
		fmt.Fprintf(out, "uploaded window %d: %d records\n", up.Job.Intent.K, up.Records)
		return up
	}, 1)

	p := stages.NewPipeline(ctx)
	stages.Source(p, "source", headers.Generate).
		Via(stages.Via(p, "window", cutter, 1)).
		Via(stages.Via(p, "intent", commit.NewIntentStage(opts), 0)).
		Via(stages.Via(p, "sort", window.SortStage{}, 0)).
		Via(stages.Via(p, "encode", encoder, 0)).
		Via(stages.Via(p, "upload", uploader, 1)).
		Via(report).
		To(stages.Sink(p, "commit", commit.NewCommitStage(opts).Do))
	return p.Wait()
}
