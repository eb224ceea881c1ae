// With the race detector, io.ReadAll allocates each buffer twice.
//go:build !race

package upload

import (
	"errors"
	"runtime"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/upload/s3client"
)

// The upload manager reads its first part into a growing buffer. That peak is too short to catch by
// sampling the live heap. So this test counts all allocated bytes, which are an upper bound for the
// peak.
func TestFirstPartStaysWithinOverhead(t *testing.T) {
	data := make([]byte, MaxPart)
	for part := int64(MinPart); part <= MaxPart; part += mib {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			denied := b.WithPermit(func() error { return errors.New("send nothing") })

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			u := denied.StartUpload(t.Context(), s3client.UploadOptions{Key: "k", PartSize: part, Buffers: 2})
			if err := u.Write(data[:part]); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			u.Abort()
			runtime.ReadMemStats(&after)

			overhead := int64(after.TotalAlloc-before.TotalAlloc) - part
			if overhead > MultipartOverhead(part) {
				t.Errorf("a first part of %d MiB took %d KiB more", part/mib, overhead>>10)
			}
			// A Sidecar starts its upload with one part and one more chunk in memory. At the peak,
			// it has released the chunks of that part, so only one chunk counts.
			if part == MinPart && stages.ChunkBytes+part+overhead > SidecarMemory {
				t.Errorf("the first part of a sidecar took %d KiB more", overhead>>10)
			}
		})
	}
}
