package s3client

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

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
				if _, err := b.WithOwnUploadLimit().CreateMultipart(ctx, "early", "text/plain"); err != nil {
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

// The metadata of a table is written with Put, and must not delay the windows of its queue.
func TestHungPutDoesNotLimitUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Key: "metadata", Hold: make(chan struct{})})
		ctx, cancel := context.WithCancel(t.Context())
		var table sync.WaitGroup
		table.Go(func() { _ = b.Put(ctx, "metadata", "text/plain", []byte("x")) })
		time.Sleep(70 * time.Second) // the first attempt has timed out
		checkDuration(t, 0, 0, func() {
			u := b.StartUpload(ctx, UploadOptions{Key: "k", PartSize: 5 << 20, Buffers: 2})
			if _, err := u.Finish(); err != nil {
				t.Error(err)
			}
		})
		cancel()
		table.Wait()
	})
}

// After their first timeout, the uploads take turns, and each turn lasts a minute.
func TestManyHungUploadsFailInTheTimeOfOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Hold: make(chan struct{})})
		uploads, ctx := errgroup.WithContext(t.Context())
		for range 16 {
			uploads.Go(func() error { return b.PutChunks(ctx, "k", "text/plain", nil, Digests{}) })
		}
		checkDuration(t, 12*time.Minute, 14*time.Minute, func() {
			if err := uploads.Wait(); err == nil {
				t.Error("the uploads have succeeded")
			}
		})
	})
}
