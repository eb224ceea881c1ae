package commit_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"queen/broker"
	"queen/commit"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/window"
)

// The first run fails between the intent and the commit. The second run finds the intent, and repeats
// exactly that window, although another record has arrived. examples/csv adds the encoding and the upload.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "queen")
	check(err)
	defer os.RemoveAll(dir)

	b, err := broker.New(broker.Options{Dir: dir, NodeID: 1, Now: time.Now, Fatal: check})
	check(err)
	check(b.Open(ctx))
	defer b.Close()

	tenant := record.DefaultTenant
	store := &commit.Store{
		KV: b.KV(tenant), Log: b.Log(tenant), Now: time.Now, Sink: "example", Instance: "one", TTL: time.Minute,
	}
	budget := stages.NewBudget(64<<20, nil)

	pushAndMirror := func(uploadErr error) error {
		_, err := b.Push(ctx, tenant, "orders", "eu", []byte("{}"))
		check(err)
		queue, _ := b.FindQueue(tenant, store.Sink, "orders")
		output := commit.OutputSpec{Format: "csv", Layout: "merged", Align: "hour", Prefix: "lake"}
		w, err := commit.Open(ctx, store, queue, output, emptyLake{}, rand.Reader)
		check(err)

		size := func(stages.Window, []typed.LakeColumn, int64) int64 { return 40 << 20 }
		memory := commit.NewReservation(w.Options.Ledger, budget.NewAccount(), size)
		defer memory.Close()
		w.Options.Memory = memory

		cutter, err := window.New(window.Rules{Target: 1 << 20, Align: window.None}, w.At, w.K+1, w.Redo)
		check(err)
		headers := source.Headers{Log: store.Log, Queue: queue.ID, From: cutter.From()}
		uploadAndCommit := func(ctx context.Context, job *stages.Job) error {
			fmt.Printf("window %d has %d record (redo: %t)\n", job.Intent.K, job.Listing.Records, job.Redo)
			if uploadErr != nil {
				return uploadErr
			}
			return commit.NewCommitStage(w.Options).Do(ctx, &stages.Uploaded{Job: job, Records: job.Listing.Records})
		}

		p := stages.NewPipeline(ctx)
		stages.Source(p, "source", headers.Generate).
			Via(stages.Via(p, "window", cutter, 1)).
			Via(stages.Via(p, "intent", commit.NewIntentStage(w.Options), 0)).
			To(stages.Sink(p, "upload", uploadAndCommit))
		return p.Wait()
	}

	fmt.Println("error:", pushAndMirror(errors.New("bucket unavailable")))
	fmt.Println("error:", pushAndMirror(nil))

	// Output:
	// window 1 has 1 record (redo: false)
	// error: upload: bucket unavailable
	// window 1 has 1 record (redo: true)
	// window 2 has 1 record (redo: false)
	// error: <nil>
}

// emptyLake stands in for upload.Lake.
type emptyLake struct{}

func (emptyLake) Location() (prefix, queue string)                                  { return "lake", "orders" }
func (emptyLake) Conflict(context.Context, uint64, *sinkapi.Intent) (string, error) { return "", nil }
func (emptyLake) AnyAfter(context.Context, uint64, record.Micros) (string, error)   { return "", nil }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
