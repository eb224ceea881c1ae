package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"time"

	"queen/broker"
	"queen/commit"
	"queen/encode"
	"queen/encode/batches"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload"
	"queen/upload/s3client"
	"queen/window"
)

// mirror writes the records of the queue that are not in the bucket yet, exactly once. Its windows take
// their memory from budget.
func mirror(
	ctx context.Context, b *broker.Broker, bucket s3client.Options, budget *stages.Budget, out io.Writer,
) error {
	client, err := s3client.New(bucket)
	if err != nil {
		return err
	}
	defer client.Close()

	tenant := record.DefaultTenant
	queue, found := b.FindQueue(tenant, sinkName, queueName)
	if !found {
		return fmt.Errorf("queue %q does not exist: push a record first", queueName)
	}

	// The sink lease makes this process the only writer of the queue's windows. Each intent and
	// each commit renews the lease, so a window has 10 minutes for its upload.
	store := &commit.Store{
		KV: b.KV(tenant), Log: b.Log(tenant), Now: time.Now, Sink: sinkName, Instance: "example", TTL: 10 * time.Minute,
	}
	output := commit.OutputSpec{
		Layout: "merged", Align: string(window.Hour),
		Prefix: keyPrefix, Bucket: bucket.Bucket, Endpoint: bucket.Endpoint,
	}
	identity := upload.Identity{Sink: sinkName, Tenant: tenant, Queue: queueName}
	lake := upload.Lake{Client: client, Identity: identity, Prefix: keyPrefix}
	w, err := commit.Open(ctx, store, queue, output.WithFormat(csvFormat{}), lake, rand.Reader)
	if err != nil {
		return err
	}

	memory := commit.NewReservation(w.Options.Ledger, budget.NewAccount(), windowSize)
	defer memory.Close()
	w.Options.Memory = memory
	w.Options.Columns = columns
	return runPipeline(ctx, w, source.Headers{Log: store.Log, Queue: queue.ID}, client, out)
}

// windowSize is the memory of one window: the encoder, its record batch, the chunk that it fills, the chunk
// that waits for the upload, and the parts of the upload. That is about 24 MiB, besides the listings.
func windowSize(w stages.Window, columns []typed.LakeColumn, listings int64) int64 {
	return csvFormat{}.Memory(1) + batches.Memory(columns) + 2*stages.ChunkBytes +
		upload.Memory(upload.MinPart, upload.MinPartsInMemory) + listings*commit.ListingBytes(w.Appends, w.Appends)
}

// runPipeline composes the stages, and runs them until the source has read the whole log.
func runPipeline(
	ctx context.Context, w *commit.Writer, headers source.Headers, client *s3client.Client, out io.Writer,
) error {
	// Without a MaxAge, the last window closes at the end of the log.
	// MaxAppends limits a window's listing to 10 MB of the budget.
	rules := window.Rules{Target: 16 << 20, MaxAppends: 100_000, Align: window.Hour}
	cutter, err := window.New(rules, w.At, w.K+1, w.Redo)
	if err != nil {
		return err
	}
	headers.From = cutter.From()

	formats := encode.Registry{csvFormat{}}
	workers := func(*stages.Job) int { return 1 }
	encoder := encode.New(formats, headers.Log.Bodies, workers, &stages.ChunkPool{}, record.DefaultTenant)
	sender := upload.NewSendStage(upload.StageOptions{
		Client:    client.WithPermit(w.Lease.Check), // send nothing once the lease has expired
		Sink:      sinkName,
		Tenant:    record.DefaultTenant,
		Threshold: upload.MinPart,
		PartSize:  upload.MinPart,
		Describe:  formats.Describe,
	})
	defer sender.Close()

	// report is a step of this program's own. An error would stop the pipeline before the commit.
	report := func(_ context.Context, up *stages.Uploaded) (*stages.Uploaded, error) {
		_, err := fmt.Fprintf(out, "uploaded window %d: %d records\n", up.Job.Intent.K, up.Records)
		return up, err
	}

	p := stages.NewPipeline(ctx)
	stages.Source(p, "source", headers.Generate).
		Via(stages.Via(p, "window", cutter, 1)).
		Via(stages.Via(p, "intent", commit.NewIntentStage(w.Options), 0)).
		Via(stages.Map(p, "sort", window.SortJob)).
		Via(stages.Via(p, "encode", encoder, 0)).
		Via(stages.Via(p, "upload", sender, 1)).
		Via(stages.Map(p, "upload", upload.Finish)).
		Via(stages.Map(p, "report", report)).
		To(stages.Sink(p, "commit", commit.NewCommitStage(w.Options).Do))
	return p.Wait()
}
