package s3client

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// Each of eight queues has one early request, which is well below the limit of a window.
func TestEarlyRequestsOfAllQueuesGetHalfOfTheConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.MaxConns = 8 })
		hold := make(chan struct{})
		b.s3.Script(fakes3.Rule{Op: "multipart_create", Hold: hold})

		var queues sync.WaitGroup
		for range 8 {
			ctx := WithEarly(t.Context(), make(chan struct{}))
			queues.Go(func() {
				if _, err := b.CreateMultipart(ctx, "early", "text/plain"); err != nil {
					t.Error(err)
				}
			})
		}

		synctest.Wait()
		if n := len(b.s3.Requests()); n != 4 {
			t.Errorf("%d early requests are in flight, want 4", n)
		}
		checkDuration(t, 0, 0, func() { b.putUntilSuccess(t, "confirmed", []byte("x")) })

		close(hold)
		queues.Wait()
	})
}

func TestCancelledEarlyPartsReturnTheirConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.MaxConns = 2 })
		early := WithEarly(t.Context(), make(chan struct{}))
		cancelled, cancel := context.WithCancel(early)
		cancel()
		part := [][]byte{fakes3.Pattern(100_000)}
		for range 200 { // a select decides how far each request gets
			_, _ = b.UploadPart(cancelled, "k", "id", 1, part, "")
		}
		ctx, cancel := context.WithTimeout(early, time.Second)
		defer cancel()
		if _, err := b.CreateMultipart(ctx, "k", "text/plain"); err != nil {
			t.Error(err)
		}
	})
}
