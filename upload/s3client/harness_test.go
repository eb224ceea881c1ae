package s3client

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"queen/internal/testutil/fakes3"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testSecret = "the-secret-of-the-tests"

// testBucket is a client connected to a fake S3 server through the real SDK.
type testBucket struct {
	*Client
	s3     *fakes3.Server
	mu     sync.Mutex
	counts map[string]int // number of attempts, by "op code"
}

func newTestBucket(t *testing.T, server fakes3.Options, change func(*Options)) *testBucket {
	t.Helper()
	server.Bucket = "lake"
	if server.Secret == "" {
		server.Secret = testSecret
	}

	b := &testBucket{s3: fakes3.New(server), counts: map[string]int{}}
	o := Options{
		Endpoint: b.s3.Endpoint(), Region: "us-east-1", Bucket: "lake", AccessKey: "key", SecretKey: testSecret,
		PathStyle: true,
		Dial:      b.s3.Dial,
		Random:    func() float64 { return 1 },
		Observe: func(op Op, code int) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.counts[fmt.Sprintf("%s %d", op, code)]++
		},
	}
	if change != nil {
		change(&o)
	}

	c, err := New(o)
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

// checkDuration fails the test unless fn takes between atLeast and d of simulated time.
func checkDuration(t *testing.T, atLeast, d time.Duration, fn func()) {
	t.Helper()
	start := time.Now()
	fn()
	if took := time.Since(start); took > d || took < atLeast {
		t.Errorf("took %v, want %v to %v", took, atLeast, d)
	}
}
