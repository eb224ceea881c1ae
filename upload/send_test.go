package upload

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/stages"
)

// A window without objects has nothing but its manifest to hold back.
func TestManifestWaitsForTheConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		job := testJob()
		job.Intent.OmitEmpty = true
		job.Confirmed = make(chan struct{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		last := stages.Chunk{Job: job, EndOfJob: true}
		err := newTestStage(b, MinPart, nil).Do(ctx, last, func(*stages.Uploaded) error { return nil })
		if sent := ops(b.s3.Requests()); err == nil || sent != "" {
			t.Errorf("requests %q, error %v", sent, err)
		}
	})
}
