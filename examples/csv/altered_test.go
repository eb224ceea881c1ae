package main

import (
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/reugn/go-streams"
	"github.com/reugn/go-streams/flow"
	"github.com/rs/zerolog"

	"queen/broker"
	"queen/commit"
	"queen/encode"
	"queen/internal/testutil/fakes3"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
	"queen/window"
)

// Each run alters the same window of three chunks. The last run alters nothing, and writes all records.
func TestAlteredWindowFails(t *testing.T) {
	server := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "secret"})
	defer server.Close()
	client, err := s3client.New(s3client.Options{
		Endpoint: server.Endpoint(), Dial: server.Dial, Region: "us-east-1", Bucket: "lake",
		AccessKey: "key", SecretKey: "secret", PathStyle: true,
	})
	must(t, err)
	defer client.Close()

	b, err := broker.New(broker.Options{
		Dir: t.TempDir(), NodeID: 1, Now: time.Now, Log: zerolog.Nop(), Fatal: func(err error) { t.Error(err) },
	})
	must(t, err)
	must(t, b.Open(t.Context()))
	defer func() { must(t, b.Close()) }()
	payload := []byte(`"` + strings.Repeat("x", 600_000) + `"`)
	for range 4 {
		_, err := b.Push(t.Context(), record.DefaultTenant, queueName, "default", payload)
		must(t, err)
	}

	expectFailure := func(name string, jobs, chunks streams.Flow) {
		err := mirrorThrough(t, b, client, jobs, chunks)
		if !errors.Is(err, stages.ErrAltered) || len(server.Keys()) > 0 {
			t.Fatalf("%s: got the error %v and the objects %q", name, err, server.Keys())
		}
	}
	expectFailure("short listing", flow.NewMap(func(j *stages.Job) *stages.Job {
		j.Sorted = j.Sorted[:2]
		j.Listing.Appends = j.Sorted
		j.Listing.Records = 2
		return j
	}, 1), flow.NewPassThrough())
	expectFailure("short job", flow.NewMap(func(j *stages.Job) *stages.Job {
		j.Sorted = j.Sorted[:2]
		return j
	}, 1), flow.NewPassThrough())
	for _, n := range []int{1, 2} {
		expectFailure("dropped chunk", flow.NewPassThrough(), flow.NewFlatMap(func(c stages.Chunk) []stages.Chunk {
			return slices.DeleteFunc([]stages.Chunk{c}, func(c stages.Chunk) bool { return c.Number == n })
		}, 1))
	}
	expectFailure("filter", flow.NewPassThrough(), flow.NewFilter(func(c stages.Chunk) bool { return !c.EndOfJob }, 1))
	expectFailure("dropped job", flow.NewFlatMap(func(*stages.Job) []*stages.Job { return nil }, 1),
		flow.NewPassThrough())
	expectFailure("short chunk", flow.NewPassThrough(), flow.NewMap(func(c stages.Chunk) stages.Chunk {
		c.Data = c.Data[1:]
		return c
	}, 1))

	must(t, mirrorThrough(t, b, client, flow.NewPassThrough(), flow.NewPassThrough()))
	records := 0
	for _, key := range server.Keys() {
		object, _ := server.Object(key)
		records += strings.Count(string(object), string(payload))
	}
	if records != 4 {
		t.Errorf("the bucket contains %d of 4 records", records)
	}
}

// mirrorThrough runs a pipeline with the operator jobs before the encode stage, and chunks after it.
func mirrorThrough(t *testing.T, b *broker.Broker, client *s3client.Client, jobs, chunks streams.Flow) error {
	t.Helper()
	tenant := record.DefaultTenant
	queue, _ := b.FindQueue(tenant, sinkName, queueName)
	store := &commit.Store{
		KV: b.KV(tenant), Log: b.Log(tenant), Now: time.Now, Sink: sinkName, Instance: "test", TTL: time.Hour,
	}
	output := commit.OutputSpec{Layout: "merged", Align: "none", Prefix: keyPrefix}.WithFormat(csvFormat{})
	identity := upload.Identity{Sink: sinkName, Tenant: tenant, Queue: queueName}
	lake := upload.Lake{Client: client, Identity: identity, Prefix: keyPrefix}
	w, err := commit.Open(t.Context(), store, queue, output, lake, rand.Reader)
	must(t, err)
	cutter, err := window.New(window.Rules{Target: 16 << 20, MaxAppends: 100, Align: "none"}, w.At, w.K+1, w.Redo)
	must(t, err)

	headers := source.Headers{Log: store.Log, Queue: queue.ID, From: cutter.From()}
	formats := encode.Registry{csvFormat{}}
	encoder := encode.New(formats, store.Log.Bodies, func(*stages.Job) int { return 1 }, &stages.ChunkPool{}, tenant)
	uploader := upload.NewStage(upload.StageOptions{
		Client: client, Sink: sinkName, Tenant: tenant, Threshold: upload.MinPart, Describe: formats.Describe,
	})
	defer uploader.Close()

	p := stages.NewPipeline(t.Context())
	stages.Source(p, "source", headers.Generate).
		Via(stages.Via(p, "window", cutter, 1)).
		Via(stages.Via(p, "intent", commit.NewIntentStage(w.Options), 0)).
		Via(stages.Via(p, "sort", window.SortStage{}, 0)).
		Via(jobs).
		Via(stages.Via(p, "encode", encoder, 0)).
		Via(chunks).
		Via(stages.Via(p, "upload", uploader, 1)).
		To(stages.Sink(p, "commit", commit.NewCommitStage(w.Options).Do))
	return p.Wait()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
