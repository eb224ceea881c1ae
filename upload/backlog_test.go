package upload

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/stages/record"
)

// During a backlog, an object is sent in as many parts at once as the stage has memory for. Each
// request that carries data takes one second here, so the duration in seconds is the number of
// rounds of parallel requests.
func TestBacklogIsSentInParallelParts(t *testing.T) {
	rounds.Slow(t)
	for name, c := range map[string]struct {
		part, threshold, size int64 // MiB
		keepThreshold         bool
		parts, rounds         int
	}{
		"one part":             {part: 16, threshold: 64, size: 5, parts: 0, rounds: 1},
		"above one part":       {part: 16, threshold: 64, size: 6, parts: 2, rounds: 1},
		"all that fits":        {part: 16, threshold: 64, size: 40, parts: 8, rounds: 1},
		"more than fits":       {part: 16, threshold: 64, size: 41, parts: 9, rounds: 2},
		"small budget":         {part: 5, threshold: 64, size: 30, parts: 6, rounds: 3},
		"up to user threshold": {part: 16, threshold: 12, keepThreshold: true, size: 12, parts: 0, rounds: 1},
		"above user threshold": {part: 16, threshold: 12, keepThreshold: true, size: 21, parts: 5, rounds: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Script(fakes3.Rule{Op: "multipart_part", Delay: time.Second},
					fakes3.Rule{Op: "put", Key: testDataKey, Delay: time.Second})
				s := newJoinedStage(StageOptions{
					Client: b.Client, Tenant: testTenant, PartSize: c.part * mib, Threshold: c.threshold * mib,
					KeepThreshold: c.keepThreshold, Describe: describe,
				})

				job := testJob()
				job.Backlog = true
				data := fakes3.Pattern(int(c.size * mib))
				var pool stages.ChunkPool

				start := time.Now()
				for i, d := range chunked(data, stages.ChunkBytes) {
					in := newChunk(&pool, job, d)
					in.EndOfJob = int64(i) == c.size-1
					if err := s.Do(t.Context(), in, func(*stages.Uploaded) error { return nil }); err != nil {
						t.Fatal(err)
					}
				}
				mustBeReleased(&pool)

				parts, rounds := b.count("multipart_part 200"), int(time.Since(start)/time.Second)
				if parts != c.parts || rounds != c.rounds {
					t.Errorf("%d parts in %d rounds, want %d in %d", parts, rounds, c.parts, c.rounds)
				}
				if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
					t.Errorf("the object has %d bytes of %d", len(got), len(data))
				}
			})
		})
	}
}

// A backlog lowers the size limit for a single PUT only if the window has one object. With several
// objects, single PUTs are faster, because they run in parallel and multipart uploads do not.
func TestBacklogKeepsParallelPuts(t *testing.T) {
	for objects, wantParts := range map[int]int{1: 2, 2: 0} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			w := newPartitionedWindow()
			w.job.Backlog = true
			for _, name := range []string{"a", "b"}[:objects] {
				w.add(name, 0, 0, fakes3.Pattern(6*mib))
				w.job.Listing.Partitions = append(w.job.Listing.Partitions, record.Partition{Name: name})
			}

			up, err := w.upload(t.Context(), newTestStage(b, 64*mib, nil), &stages.ChunkPool{}, nil)
			if err != nil {
				t.Fatal(err)
			}
			w.checkStored(t, b, up)
			if parts := b.count("multipart_part 200"); parts != wantParts {
				t.Errorf("%d objects were sent in %d parts, want %d", objects, parts, wantParts)
			}
		})
	}
}
