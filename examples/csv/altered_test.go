package main

import (
	"context"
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
	b, server, client := newBacklog(t)
	expectFailure := func(name string, extra extraSteps) {
		err := mirrorThrough(t, b, client, extra)
		if !errors.Is(err, stages.ErrAltered) || len(server.Keys()) > 0 {
			t.Fatalf("%s: got the error %v and the objects %q", name, err, server.Keys())
		}
	}
	expectFailure("short listing", at(afterSort, flow.NewMap(func(j *stages.Job) *stages.Job {
		j.Sorted = j.Sorted[:2]
		j.Listing.Appends = j.Sorted
		j.Listing.Records = 2
		return j
	}, 1)))
	expectFailure("short job", at(afterSort, flow.NewMap(func(j *stages.Job) *stages.Job {
		j.Sorted = j.Sorted[:2]
		return j
	}, 1)))
	for _, n := range []int{1, 2} {
		expectFailure("dropped chunk", at(afterEncode, flow.NewFlatMap(func(c stages.Chunk) []stages.Chunk {
			return slices.DeleteFunc([]stages.Chunk{c}, func(c stages.Chunk) bool { return c.Number == n })
		}, 1)))
	}
	expectFailure("filter", at(afterEncode, flow.NewFilter(func(c stages.Chunk) bool { return !c.EndOfJob }, 1)))
	expectFailure("dropped job", at(afterSort, flow.NewFlatMap(func(*stages.Job) []*stages.Job { return nil }, 1)))
	expectFailure("short chunk", at(afterEncode, flow.NewMap(func(c stages.Chunk) stages.Chunk {
		c.Data = c.Data[1:]
		return c
	}, 1)))

	must(t, mirrorThrough(t, b, client, nil))
	records := 0
	for _, key := range server.Keys() {
		object, _ := server.Object(key)
		records += strings.Count(string(object), largePayload)
	}
	if records != 4 {
		t.Errorf("the bucket contains %d of 4 records", records)
	}
}

// A step of the wrong kind ends the run, and leaves the window uncommitted.
func TestMisplacedStepCommitsNothing(t *testing.T) {
	b, _, client := newBacklog(t)
	wrongType := func(place position) extraSteps {
		return func(p *stages.Pipeline, here position) streams.Flow {
			if here != place {
				return nil
			}
			return stages.Map(p, "mine", func(_ context.Context, s string) (string, error) { return s, nil })
		}
	}
	expectFailure := func(extra extraSteps, want string) {
		t.Helper()
		if err := mirrorThrough(t, b, client, extra); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %q", err, want)
		}
	}

	// The cases that let the upload finish come last, because later runs would find its manifest.
	expectFailure(wrongType(afterSort), "mine: got an element of type *stages.Job, want string")
	expectFailure(at(afterSort, dropAll[*stages.Job]()), "a Filter may not follow sort")
	expectFailure(at(afterEncode, dropAll[any]()), "a Filter may not follow encode")
	expectFailure(wrongType(afterSend), "mine: got an element of type upload.Pending, want string")
	expectFailure(at(afterSend, dropAll[upload.Pending]()), "a Filter may not follow upload")
	expectFailure(at(afterFinish, dropAll[*stages.Uploaded]()), "a Filter may not follow upload")
	expectFailure(wrongType(afterFinish), "mine: got an element of type *stages.Uploaded, want string")
	expectFailure(at(afterFinish, flow.NewFlatMap(func(*stages.Uploaded) []any { return nil }, 1)), "it dropped 1")

	var windows []uint64
	must(t, mirrorThrough(t, b, client, at(afterFinish, flow.NewMap(func(up *stages.Uploaded) *stages.Uploaded {
		windows = append(windows, up.Job.Intent.K)
		return up
	}, 1))))
	if !slices.Equal(windows, []uint64{1}) {
		t.Errorf("the last run wrote the windows %v, want window 1", windows)
	}
}

func dropAll[T any]() streams.Flow { return flow.NewFilter(func(T) bool { return false }, 1) }

var largePayload = `"` + strings.Repeat("x", 600_000) + `"`

// newBacklog returns a broker with four large records, and an empty bucket.
func newBacklog(t *testing.T) (*broker.Broker, *fakes3.Server, *s3client.Client) {
	server := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "secret"})
	t.Cleanup(server.Close)
	client, err := s3client.New(s3client.Options{
		Endpoint: server.Endpoint(), Dial: server.Dial, Region: "us-east-1", Bucket: "lake",
		AccessKey: "key", SecretKey: "secret", PathStyle: true,
	})
	must(t, err)
	t.Cleanup(client.Close)

	b, err := broker.New(broker.Options{
		Dir: t.TempDir(), NodeID: 1, Now: time.Now, Log: zerolog.Nop(), Fatal: func(err error) { t.Error(err) },
	})
	must(t, err)
	must(t, b.Open(t.Context()))
	t.Cleanup(func() { must(t, b.Close()) })
	for range 4 {
		_, err := b.Push(t.Context(), record.DefaultTenant, queueName, "default", []byte(largePayload))
		must(t, err)
	}
	return b, server, client
}

// position is a place between two steps of the pipeline.
type position int

const (
	afterSort position = iota
	afterEncode
	afterSend
	afterFinish
)

// extraSteps returns the step to insert at a position, or nil.
type extraSteps func(*stages.Pipeline, position) streams.Flow

func at(place position, step streams.Flow) extraSteps {
	return func(_ *stages.Pipeline, here position) streams.Flow {
		if here != place {
			return nil
		}
		return step
	}
}

// mirrorThrough runs the pipeline with extra steps, if extra is not nil.
func mirrorThrough(t *testing.T, b *broker.Broker, client *s3client.Client, extra extraSteps) error {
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
	sender := upload.NewSendStage(upload.StageOptions{
		Client: client, Sink: sinkName, Tenant: tenant, Threshold: upload.MinPart, Describe: formats.Describe,
	})
	defer sender.Close()

	p := stages.NewPipeline(t.Context())
	last := stages.Source(p, "source", headers.Generate).
		Via(stages.Via(p, "window", cutter, 1)).
		Via(stages.Via(p, "intent", commit.NewIntentStage(w.Options), 0))
	for here, step := range []streams.Flow{
		afterSort:   stages.Map(p, "sort", window.SortJob),
		afterEncode: stages.Via(p, "encode", encoder, 0),
		afterSend:   stages.Via(p, "upload", sender, 1),
		afterFinish: stages.Map(p, "upload", upload.Finish),
	} {
		last = last.Via(step)
		if extra == nil {
			continue
		}
		inserted := extra(p, position(here))
		if inserted != nil {
			last = last.Via(inserted)
		}
	}
	last.To(stages.Sink(p, "commit", commit.NewCommitStage(w.Options).Do))
	return p.Wait()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
