package s3client

import (
	"sync"
	"testing"
	"testing/synctest"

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
