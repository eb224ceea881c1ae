package s3client

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// The upload manager completes an object when its input ends. Stopping an upload early must not
// look like the end of the input. The test stops an upload before and after its first part is sent.
func TestStoppedUploadIsNeverCompleted(t *testing.T) {
	const partSize = 5 << 20
	data := make([]byte, partSize+1)
	for name, stop := range map[string]func(*Upload, context.CancelCauseFunc){
		"abort":           func(u *Upload, _ context.CancelCauseFunc) { u.Abort() },
		"cancel with EOF": func(_ *Upload, cancel context.CancelCauseFunc) { cancel(io.EOF) },
	} {
		for _, size := range []int{1, len(data)} {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)

				u := b.StartUpload(ctx, UploadOptions{
					Key: "k", ContentType: "text/plain", PartSize: partSize, Buffers: 2,
				})
				if err := u.Write(data[:size]); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()

				stop(u, cancel)
				synctest.Wait()
				if err := u.Write(data[:1]); err == nil {
					t.Errorf("%s after %d bytes: Write succeeded", name, size)
				}
				if _, err := u.Finish(); err == nil {
					t.Errorf("%s after %d bytes: Finish succeeded", name, size)
				}
				if _, exists := b.s3.Object("k"); exists || b.s3.OpenUploads() != 0 {
					t.Errorf("%s after %d bytes:\n%s", name, size, fakes3.Transcript(b.s3.Requests()))
				}
			})
		}
	}
}

// The store has created the upload, but its response is still on the way.
func TestUploadCancelledDuringItsCreationIsAborted(t *testing.T) {
	const partSize = 5 << 20
	for _, size := range []int{1, partSize} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Op: "multipart_create", Trickle: time.Millisecond})
			u := b.StartUpload(t.Context(), UploadOptions{Key: "k", PartSize: partSize, Buffers: 2})
			if err := u.Write(make([]byte, size)); err != nil {
				t.Fatal(err)
			}

			u.CloseWrite()
			synctest.Wait()
			created := b.s3.OpenUploads()
			u.Abort()
			if created != 1 || b.s3.OpenUploads() != 0 {
				t.Errorf("%d bytes:\n%s", size, fakes3.Transcript(b.s3.Requests()))
			}
		})
	}
}

func TestHungCreationDelaysAnAbortByASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "multipart_create", Delay: time.Hour})
		u := b.StartUpload(t.Context(), UploadOptions{Key: "k", PartSize: 5 << 20, Buffers: 2})
		u.CloseWrite()
		synctest.Wait()
		checkDuration(t, time.Second, time.Second, u.Abort)
	})
}

// The size of a write does not matter, even if the write is larger than all buffers together.
func TestUploadInOneWrite(t *testing.T) {
	const partSize = 5 << 20
	for size, want := range map[int]int{0: 1, partSize: 1, 2 * partSize: 2, 2*partSize + 1: 3} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()

			u := b.StartUpload(ctx, UploadOptions{Key: "k", ContentType: "text/plain", PartSize: partSize, Buffers: 2})
			data := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
			if err := u.Write(data); err != nil {
				t.Fatalf("%d bytes: %v", size, err)
			}
			parts, err := u.Finish()
			got, _ := b.s3.Object("k")
			if err != nil || parts != want || !bytes.Equal(got, data) {
				t.Errorf("%d bytes: got %d bytes in %d parts, error %v", size, len(got), parts, err)
			}
		})
	}
}
