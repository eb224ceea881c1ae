package upload

import (
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
)

// putManifest stores the manifest of testIntent with the given lost ranges.
func putManifest(t *testing.T, b *testBucket, lost []LostRange) Lake {
	t.Helper()
	if _, err := uploadWindow(t.Context(), newTestStage(b, 5*mib, nil), testJob(), []byte("a")); err != nil {
		t.Fatal(err)
	}
	text, _ := b.s3.Object(testManifestKey)
	m, err := parseCanonical(text)
	if err != nil {
		t.Fatal(err)
	}
	m.Lost = lost
	b.s3.Put(testManifestKey, m.Append(nil))
	id := Identity{Sink: m.Sink, Tenant: testTenant, Queue: m.Queue}
	return Lake{Client: b.Client, Identity: id, Prefix: testIntent().Prefix}
}

func TestLostRangesOfAManifestAreCountedButNotKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := make([]LostRange, 5000)
		for i := range lost {
			lost[i] = LostRange{Partition: "p", From: 1, To: 2}
		}
		h := putManifest(t, newTestBucket(t, fakes3.Options{}, nil), lost)

		up, found, err := FindUploaded(t.Context(), h.Client, h.Identity, testIntent())
		if err != nil || !found {
			t.Fatal(found, err)
		}
		if got := up.Lost; got.Ranges != 5000 || got.Records != 10_000 || len(got.Examples) != 10 {
			t.Errorf("%d ranges with %d records, and %d are kept", got.Ranges, got.Records, len(got.Examples))
		}
		last, err := h.LastAfter(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		if len(last.Lost) > 0 {
			t.Errorf("the lake keeps %d ranges", len(last.Lost))
		}
	})
}

func TestManifestWithAnOversizedStringIsInvalid(t *testing.T) {
	for partition, valid := range map[string]bool{
		strings.Repeat("\x01", 1024):         true, // each byte becomes six in JSON: \u0001
		strings.Repeat("p", 2*maxValueBytes): false,
	} {
		synctest.Test(t, func(t *testing.T) {
			h := putManifest(t, newTestBucket(t, fakes3.Options{}, nil), []LostRange{{Partition: partition}})
			_, found, err := FindUploaded(t.Context(), h.Client, h.Identity, testIntent())
			if found != valid || err != nil {
				t.Errorf("a name of %d bytes: found is %v: %v", len(partition), found, err)
			}
		})
	}
}
