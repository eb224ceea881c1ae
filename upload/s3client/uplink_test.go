package s3client

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/slowlink"
)

// newSlowBucket returns a bucket behind a link with the given speed.
func newSlowBucket(t *testing.T, bytesPerSecond float64) (*testBucket, *slowlink.Link) {
	link := slowlink.New(bytesPerSecond, slowlink.SocketBuffer)
	t.Cleanup(link.Close)
	return newBucketBehind(t, func() *slowlink.Link { return link }), link
}

// newBucketBehind returns a bucket whose connections each use the link that choose returns.
func newBucketBehind(t *testing.T, choose func() *slowlink.Link) *testBucket {
	return newTestBucket(t, fakes3.Options{}, func(o *Options) {
		dial := o.Dial
		o.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			c, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return choose().Wrap(c), nil
		}
	})
}

// Each part takes 260 s. Only a part may take that long, because it publishes nothing.
func TestLargePutOnASlowLinkIsSentInParts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := newSlowBucket(t, 20_000)
		data := fakes3.Pattern(2*MinPart + 1)
		if err := b.Put(t.Context(), "k", "text/plain", data); err != nil {
			t.Fatal(err)
		}
		if stored, _ := b.s3.Object("k"); !bytes.Equal(stored, data) || b.count("multipart_part 200") != 3 {
			t.Errorf("%d bytes are stored, after %s", len(stored), fakes3.Transcript(b.s3.Requests()))
		}
		if link := b.Link(); !link.Saturated || link.BytesPerSecond < 18_000 || link.BytesPerSecond > 22_000 {
			t.Errorf("the link is reported as %+v", link)
		}
		time.Sleep(2 * time.Minute)
		if link := b.Link(); link.Saturated {
			t.Errorf("an idle link is reported as %+v", link)
		}
	})
}

// The first bytes of each upload only fill the socket's buffer, which takes no time.
func TestRateOfTheLinkIsAveragedOverSeveralUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := newSlowBucket(t, 20_000)
		for i := range 8 {
			check := time.AfterFunc(7*time.Second, func() {
				if link := b.Link(); i >= 4 && (link.BytesPerSecond < 18_000 || link.BytesPerSecond > 23_000) {
					t.Errorf("during upload %d, the link is reported as %+v", i, link)
				}
			})
			if err := b.Put(t.Context(), "k", "text/plain", fakes3.Pattern(450_000)); err != nil || check.Stop() {
				t.Fatalf("upload %d has ended early, with error %v", i, err)
			}
		}
	})
}

// A version of a table takes several PUTs in a row, and each would otherwise wait for the whole backlog.
func TestMetadataPassesTheUploadsThatWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := newSlowBucket(t, 20_000)
		ctx, cancel := context.WithCancel(t.Context())
		var backlog sync.WaitGroup
		defer backlog.Wait()
		defer cancel()
		part := fakes3.Pattern(500_000)
		for range 20 {
			backlog.Go(func() { _ = b.putInParts(ctx, "window", "text/plain", [][]byte{part}) })
		}
		time.Sleep(3 * time.Minute)
		checkDuration(t, 0, time.Minute, func() { b.putUntilSuccess(t, "metadata", fakes3.Pattern(50_000)) })
	})
}

// firstThen chooses one link for the first connection, and another for all later connections.
func firstThen(first, others *slowlink.Link) func() *slowlink.Link {
	var used atomic.Bool
	return func() *slowlink.Link {
		if used.Swap(true) {
			return others
		}
		return first
	}
}

// The part takes 40 minutes, and until another upload is sent, the whole link seems that slow.
func TestPartThatTricklesDoesNotBlockAFastLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		trickle := slowlink.New(2_000, slowlink.SocketBuffer)
		defer trickle.Close()
		fast := slowlink.New(1e8, slowlink.SocketBuffer)
		defer fast.Close()
		b := newBucketBehind(t, firstThen(trickle, fast))
		ctx, cancel := context.WithCancel(t.Context())
		var slow sync.WaitGroup
		defer slow.Wait()
		defer cancel()
		slow.Go(func() { _ = b.putInParts(ctx, "slow", "text/plain", [][]byte{fakes3.Pattern(MinPart)}) })
		for range 5 {
			time.Sleep(50 * time.Second)
			checkDuration(t, 0, 20*time.Second, func() { b.putUntilSuccess(t, "other", fakes3.Pattern(500_000)) })
		}
	})
}

// TCP does not share a link equally, so one connection may starve while the others do well.
func TestOneSlowConnectionInterruptsNoUpload(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		starved := slowlink.New(20_000, slowlink.SocketBuffer)
		defer starved.Close()
		others := slowlink.New(500_000, slowlink.SocketBuffer)
		defer others.Close()
		b := newBucketBehind(t, firstThen(starved, others))
		var first sync.WaitGroup
		first.Go(func() { b.putUntilSuccess(t, "starved", fakes3.Pattern(2_000_000)) })
		synctest.Wait()
		for range 20 {
			b.putUntilSuccess(t, "other", fakes3.Pattern(1_000_000))
		}
		first.Wait()
		if b.count("put 200") != 21 || b.count("put 0") != 0 {
			t.Errorf("the requests were %v", b.counts)
		}
	})
}

// Neither request ever stops making progress.
func TestRequestsThatPublishKeepTheirDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Op: "multipart_complete", Trickle: 10 * time.Second})
		id, err := b.CreateMultipart(t.Context(), "k", "text/plain")
		if err != nil {
			t.Fatal(err)
		}

		checkDuration(t, 2*time.Minute, 2*time.Minute, func() {
			if err := b.CompleteMultipart(t.Context(), "k", id, []string{"x"}, 1); !errors.Is(err, errAttemptTimeout) {
				t.Errorf("got %v", err)
			}
		})
	})

	synctest.Test(t, func(t *testing.T) {
		// The PUT is almost done when the link becomes slower.
		b, link := newSlowBucket(t, 60_000)
		b.opts.Attempts = 1
		time.AfterFunc(45*time.Second, func() { link.SetRate(3_000) })
		checkDuration(t, 2*time.Minute, 2*time.Minute, func() {
			err := b.Put(t.Context(), "k", "text/plain", fakes3.Pattern(3_200_000))
			if !errors.Is(err, errAttemptTimeout) {
				t.Errorf("got %v", err)
			}
		})
	})
}

func TestUploadsThatHangDoNotDelayOtherKeys(t *testing.T) {
	for name, inBody := range map[string]bool{"in the body": true, "after the body": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				never := make(chan struct{})
				rule := fakes3.Rule{Key: "hung", Hold: never}
				if inBody {
					rule.Stall = never
				}
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Script(rule)
				data := fakes3.Pattern(100_000)

				ctx, cancel := context.WithCancel(t.Context())
				var hung sync.WaitGroup
				defer hung.Wait()
				defer cancel()
				for range 16 {
					hung.Go(func() {
						for ctx.Err() == nil {
							_ = b.Put(ctx, "hung", "text/plain", data)
						}
					})
				}

				for range 20 {
					time.Sleep(17 * time.Second)
					checkDuration(t, 0, 0, func() { b.putUntilSuccess(t, "healthy", data) })
				}

				// A key that has timed out once waits for one trial of the other key at most.
				b.s3.Script(fakes3.Rule{Key: "unlucky", Hold: never, Times: 1})
				checkDuration(t, time.Minute, 5*time.Minute, func() { b.putUntilSuccess(t, "unlucky", data) })
			})
		})
	}
}

// The store takes each large part, and never answers. Those parts wait long, because a proxy looks the same.
func TestPartsThatHangOnASlowLinkLetSmallUploadsPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := newSlowBucket(t, 30_000)
		b.s3.Script(fakes3.Rule{Op: "multipart_part", Hold: make(chan struct{})})

		ctx, cancel := context.WithCancel(t.Context())
		var hung sync.WaitGroup
		defer hung.Wait()
		defer cancel()
		for _, key := range []string{"a", "b", "c", "d"} {
			hung.Go(func() { _ = b.Put(ctx, key, "text/plain", fakes3.Pattern(1_500_000)) })
		}

		data := fakes3.Pattern(20_000)
		sums := md5.Sum(data)
		digests := Digests{SHA256: fakes3.SHA256(data), MD5: base64.StdEncoding.EncodeToString(sums[:])}
		time.Sleep(20 * time.Second)
		// The first two parts are sent in turn, and the second has been silent for 30 s after about 140 s.
		checkDuration(t, 0, 150*time.Second, func() {
			if err := b.PutChunks(ctx, "healthy", "text/plain", [][]byte{data}, digests); err != nil {
				t.Error(err)
			}
		})
	})
}

// Small uploads run beside parts that a proxy is still forwarding. When such a part ends, its megabytes must
// not count as the speed of the last few seconds.
func TestEndOfALongPartDoesNotRaiseTheLimit(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		link := slowlink.New(50_000, 4<<20)
		t.Cleanup(link.Close)
		b := newBucketBehind(t, func() *slowlink.Link { return link })

		var uploads errgroup.Group
		put := func(count, size int) {
			for i := range count {
				uploads.Go(func() error {
					return b.Put(t.Context(), fmt.Sprint(size, "-", i), "text/plain", fakes3.Pattern(size))
				})
			}
		}

		put(2, 1_300_000) // shows that the link is slow
		time.Sleep(time.Minute)
		put(3, 2*MinPart)
		time.Sleep(100 * time.Second)
		put(100, 200_000)
		if err := uploads.Wait(); err != nil {
			t.Fatal(err)
		}
		if failed := b.count("put 0"); failed > 0 {
			t.Errorf("%d PUTs have timed out", failed)
		}
	})
}

func TestManyHungUploadsFailInTheTimeOfOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Hold: make(chan struct{})})
		uploads, ctx := errgroup.WithContext(t.Context())
		for range 16 {
			uploads.Go(func() error { return b.Put(ctx, "k", "text/plain", fakes3.Pattern(100_000)) })
		}
		checkDuration(t, 6*time.Minute, 14*time.Minute, func() {
			if err := uploads.Wait(); !errors.As(err, new(*Error)) {
				t.Errorf("got %v", err)
			}
		})
	})
}

// An upload is admitted beside a trial. It must not be interrupted because of that trial, again and again.
func TestTrialSharesASlowLinkWithoutWaste(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, link := newSlowBucket(t, 20_000)
		b.s3.Script(fakes3.Rule{Op: "multipart_part", Hold: make(chan struct{}), Times: 1})
		data := fakes3.Pattern(3_000_000)
		var uploads sync.WaitGroup
		uploads.Go(func() { b.putUntilSuccess(t, "trial", data) })
		for b.count("multipart_part 0") == 0 {
			time.Sleep(time.Second)
		}
		time.Sleep(5 * time.Second)
		before := link.Sent()
		b.putUntilSuccess(t, "other", data)
		uploads.Wait()
		if sent := link.Sent() - before; sent > 6_600_000 {
			t.Errorf("%d bytes were sent for 6 MB", sent)
		}
	})
}
