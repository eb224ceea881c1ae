package upload

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testSecret = "the-secret-of-the-tests"

// testBucket is a client connected to a fake S3 server through the real SDK.
type testBucket struct {
	*s3client.Client
	s3     *fakes3.Server
	mu     sync.Mutex
	counts map[string]int // number of attempts, by "op code"
}

func newTestBucket(t *testing.T, server fakes3.Options, change func(*s3client.Options)) *testBucket {
	t.Helper()
	server.Bucket = "lake"
	if server.Secret == "" {
		server.Secret = testSecret
	}

	b := &testBucket{s3: fakes3.New(server), counts: map[string]int{}}
	o := s3client.Options{
		Endpoint: b.s3.Endpoint(), Region: "us-east-1", Bucket: "lake", AccessKey: "key", SecretKey: testSecret,
		PathStyle: true,
		MaxConns:  128, // the default follows `ulimit -n`
		Dial:      b.s3.Dial,
		Random:    func() float64 { return 1 },
		Observe: func(op s3client.Op, code int) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.counts[fmt.Sprintf("%s %d", op, code)]++
		},
	}
	if change != nil {
		change(&o)
	}

	c, err := s3client.New(o)
	if err != nil {
		t.Fatal(err)
	}
	b.Client = c
	t.Cleanup(func() {
		c.Close()
		b.s3.Close()
	})
	return b
}

func (b *testBucket) count(what string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.counts[what]
}

func ops(reqs []fakes3.Request) string {
	var out []string
	for _, r := range reqs {
		out = append(out, r.Op)
	}
	return strings.Join(out, " ")
}

func chunked(data []byte, size int) [][]byte {
	return slices.Collect(slices.Chunk(data, size))
}

func testIntent() sinkapi.Intent {
	return sinkapi.Intent{
		K: 1, Start: 1791007200000000, End: 1791009458377855, At: "2026-10-03T06:37:44.741000Z",
		Format: "jsonl", Compression: "zstd", Level: 3, Layout: "merged", Align: "hour", Prefix: "queen",
		Writer: "queen-s3/2.0.0 jsonl+zstd", Encoder: "test",
	}
}

func testJob() *stages.Job {
	return &stages.Job{Queue: sinkapi.QueueInfo{ID: 1, Name: "orders"}, Intent: testIntent()}
}

var testTenant = record.DefaultTenant

const (
	testDataKey = "queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/dt=2026-10-03/hour=06/" +
		"w-0000000001-1791007200000000-1791009458377855.jsonl.zst"
	testManifestKey = "queen/_queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/windows/0000000001.json"
)

func describe(format, compression string) (string, string, error) {
	if format != "jsonl" || compression != "zstd" {
		return "", "", fmt.Errorf("unknown format %s %s", format, compression)
	}
	return "jsonl.zst", "application/zstd", nil
}

// twoParts and threeParts are object sizes that a stage from newTestStage sends in two and in three
// parts.
const (
	twoParts   = MinPart + mib
	threeParts = 2*MinPart + mib
)

// joinedStage is a SendStage and Finish in one goroutine.
type joinedStage struct{ send *SendStage }

func newJoinedStage(o StageOptions) *joinedStage { return &joinedStage{send: NewSendStage(o)} }

func (s *joinedStage) Do(ctx context.Context, in stages.Chunk, emit func(*stages.Uploaded) error) error {
	return s.send.Do(ctx, in, func(p Pending) error {
		up, err := Finish(ctx, p)
		if err != nil {
			return err
		}
		return emit(up)
	})
}

func (s *joinedStage) Drain(ctx context.Context, _ func(*stages.Uploaded) error) error {
	return s.send.Drain(ctx, nil)
}

func (s *joinedStage) Close() { s.send.Close() }

// newTestStage returns a stage with the smallest parts.
func newTestStage(b *testBucket, threshold int64, hook func(string)) *joinedStage {
	return newJoinedStage(StageOptions{
		Client: b.Client, Sink: "default", Tenant: testTenant, Threshold: threshold, PartSize: MinPart,
		Describe: describe, Hook: hook,
	})
}

// uploadWindow passes data to the stage in chunks, as an encoder would, and returns the result.
// Afterwards it checks that the stage holds no chunk.
func uploadWindow(ctx context.Context, s *joinedStage, job *stages.Job, data []byte) (*stages.Uploaded, error) {
	var out *stages.Uploaded
	emit := func(u *stages.Uploaded) error {
		out = u
		return nil
	}

	var pool stages.ChunkPool
	chunks := chunked(data, stages.ChunkBytes)
	for i, c := range chunks {
		in := newChunk(&pool, job, c)
		if i == len(chunks)-1 {
			in.EndOfJob = true
			in.Stats = stages.Stats{Records: 3, Partitions: 2, MinTS: 1791009457501942, MaxTS: 1791009457501942}
		}
		if err := s.Do(ctx, in, emit); err != nil {
			mustBeReleased(&pool)
			return nil, err
		}
	}

	mustBeReleased(&pool)
	return out, nil
}

// newChunk returns a chunk from the pool that holds data.
func newChunk(pool *stages.ChunkPool, job *stages.Job, data []byte) stages.Chunk {
	b := pool.Get()
	return stages.Chunk{Job: job, Buffer: b, Data: b.Bytes()[:copy(b.Bytes(), data)]}
}

// mustBeReleased panics if chunks are still in use.
func mustBeReleased(pool *stages.ChunkPool) {
	if n := pool.InUse(); n != 0 {
		panic(fmt.Sprintf("%d bytes of chunks leaked", n))
	}
}
