package encode

import (
	"bytes"
	"context"
	"errors"
	"reflect"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func newJob(l *testWindow, f Format) *stages.Job {
	list := l.listing()
	list.Queue = 9
	return &stages.Job{
		Queue: sinkapi.QueueInfo{ID: 9, Name: "orders"},
		Intent: sinkapi.Intent{
			K: 4, Format: f.Name(), Compression: f.Compression(), Level: f.Level(), Encoder: f.Encoder(),
			Layout: "merged",
		},
		Listing: list,
		Sorted:  list.Appends,
	}
}

func newStage(t *testing.T, l *testWindow, chunks *stages.ChunkPool) *Stage {
	return New(NewRegistry(),
		func(
			ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
		) error {
			if list.Queue != 9 {
				t.Errorf("reads queue %d", list.Queue)
			}
			return l.read(ctx, appends, into)
		}, func(*stages.Job) int { return 2 }, chunks, record.DefaultTenant)
}

// The stage cuts an object into chunks of 1 MiB. The last chunk has the statistics.
func TestStageChunks(t *testing.T) {
	rounds.Slow(t)
	l := largeWindow(11, 12_000)
	for _, f := range formats(t) {
		rows := l.rows(1)
		rows.Tenant = record.DefaultTenant.String() // as in newStage; a Parquet footer has it
		var whole bytes.Buffer
		stats, err := f.Encode(t.Context(), &whole, rows)
		if err != nil {
			t.Fatal(err)
		}
		want := whole.Bytes()

		j := newJob(l, f)
		var got []byte
		ended := false
		chunks := &stages.ChunkPool{}
		err = newStage(t, l, chunks).Do(t.Context(), j, func(c stages.Chunk) error {
			if c.Job != j || ended || (!c.EndOfJob && len(c.Data) != 1<<20) || len(c.Data) > 1<<20 {
				t.Errorf("%s: a chunk of %d bytes, end %v", f.Ext(), len(c.Data), c.EndOfJob)
			}
			ended = c.EndOfJob
			if ended && !reflect.DeepEqual(c.Stats, stats) {
				t.Errorf("%s: stats %+v", f.Ext(), c.Stats)
			}

			got = append(got, c.Data...)
			if chunks.InUse() > stages.ChunkBytes {
				t.Errorf("%s: %d bytes in use", f.Ext(), chunks.InUse())
			}
			c.Release()
			return nil
		})

		if chunks.InUse() != 0 {
			t.Errorf("%s: %d bytes in use at the end", f.Ext(), chunks.InUse())
		}
		if err != nil || !ended || !bytes.Equal(got, want) || len(got) < 1<<20 {
			t.Errorf("%s: %v, ended %v, %d bytes of %d", f.Ext(), err, ended, len(got), len(want))
		}
	}
}

// A chunk belongs to its receiver until it is released. The stage does not reuse the chunk's buffer
// before that.
func TestChunksAreNotShared(t *testing.T) {
	l := largeWindow(11, 12_000)
	f, _ := Lookup("jsonl", "none")
	var kept, copies [][]byte
	err := newStage(t, l, &stages.ChunkPool{}).Do(t.Context(), newJob(l, f), func(c stages.Chunk) error {
		kept = append(kept, c.Data)
		copies = append(copies, bytes.Clone(c.Data))
		return nil
	})
	if err != nil || len(kept) < 5 {
		t.Fatal(err, len(kept))
	}
	for i := range kept {
		if !bytes.Equal(kept[i], copies[i]) {
			t.Errorf("chunk %d changed", i)
		}
	}
}

// For a window that is already in the bucket, the stage emits a single empty chunk.
func TestStageFinishedJob(t *testing.T) {
	j := &stages.Job{Finished: &stages.Uploaded{}}
	n := 0
	stage := New(NewRegistry(), nil, oneReader, &stages.ChunkPool{}, record.DefaultTenant)
	err := stage.Do(t.Context(), j, func(c stages.Chunk) error {
		n++
		if c.Job != j || !c.EndOfJob || c.Data != nil {
			t.Errorf("%+v", c)
		}
		return nil
	})
	if err != nil || n != 1 {
		t.Error(err, n)
	}
}

// The window's intent decides which encoder to use. If this binary lacks that encoder, the stage
// reads no records, and returns an error that names the encoder.
func TestStageRejectsOtherEncoders(t *testing.T) {
	l := edgeCaseWindow()
	f, _ := Lookup("jsonl", "gzip")
	read := func(context.Context, *record.Listing, []record.Append, func(int, record.Body) error) error {
		t.Error("a body was read")
		return nil
	}
	emit := func(stages.Chunk) error {
		t.Error("a chunk was emitted")
		return nil
	}

	var enc *EncoderError
	var unknown *UnknownError
	j := newJob(l, f)
	j.Intent.Encoder = "klauspost/compress v9"
	stage := New(NewRegistry(), read, oneReader, &stages.ChunkPool{}, record.DefaultTenant)
	if err := stage.Do(t.Context(), j, emit); !errors.As(err, &enc) ||
		enc.K != 4 || enc.Want != "klauspost/compress v9" || enc.Have != f.Encoder() {
		t.Errorf("other encoder: %v", err)
	}

	j = newJob(l, f)
	j.Intent.Level = 9
	stage = New(NewRegistry(), read, oneReader, &stages.ChunkPool{}, record.DefaultTenant)
	if err := stage.Do(t.Context(), j, emit); !errors.As(err, &enc) {
		t.Errorf("other level: %v", err)
	}

	j = newJob(l, f)
	j.Intent.Format = "avro"
	if err := New(NewRegistry(), read, oneReader, &stages.ChunkPool{}, record.DefaultTenant).
		Do(t.Context(), j, emit); !errors.As(err, &unknown) ||
		unknown.Format != "avro" {
		t.Errorf("other format: %v", err)
	}
}

// When the pipeline stops, Do returns the reason, and no more chunks are emitted.
func TestStageStops(t *testing.T) {
	boom := errors.New("boom")
	for _, f := range formats(t) {
		synctest.Test(t, func(t *testing.T) {
			l := largeWindow(11, 6_000)
			returned := false
			chunks := &stages.ChunkPool{}

			err := newStage(t, l, chunks).Do(t.Context(), newJob(l, f), func(c stages.Chunk) error {
				if returned {
					t.Error("emitted after the end")
				}
				c.Release()
				return boom
			})
			returned = true

			if !errors.Is(err, boom) || chunks.InUse() != 0 {
				t.Errorf("%s: %v, %d bytes in use", f.Ext(), err, chunks.InUse())
			}
			synctest.Wait()
		})
	}

	if err := newStage(t, nil, nil).Drain(t.Context(), nil); err != nil {
		t.Error(err)
	}
}
