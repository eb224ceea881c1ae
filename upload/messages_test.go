package upload

import (
	"flag"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"queen/internal/testutil/fakes3"
	"queen/stages"
)

var update = flag.Bool("update", false, "rewrite testdata/errors.golden")

// TestErrorMessages triggers the errors that this package reports to operators and compares them
// with testdata/errors.golden.
func TestErrorMessages(t *testing.T) {
	const path = "testdata/errors.golden"
	got := strings.Join(uploadErrors(t), "\n") + "\n"
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("messages differ from %s (-want +got):\n%s", path, diff)
	}
}

func uploadErrors(t *testing.T) []string {
	var out []string
	collect := func(err error) { out = append(out, err.Error()) }

	in := testIntent()
	in.Align = "week"
	_, err := DataKey(in, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl"})
	collect(err)

	in = testIntent()
	in.Layout = "split"
	_, err = DataKey(in, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl"})
	collect(err)
	in.Layout = "per-partition"
	_, err = DataKey(in, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl"})
	collect(err)

	collect(ValidateKeyLengths("queen", testTenant, strings.Repeat("ключ", 30), "merged"))
	collect(ValidateKeyLengths(strings.Repeat("p", 300), testTenant, "orders", "merged"))
	collect(ValidateKeyLengths(strings.Repeat("p/", 450), testTenant, "orders", "merged"))
	_, err = ParseManifest([]byte("{"))
	collect(err)
	_, err = ParseManifest([]byte(`{"sink":"x"}`))
	collect(err)

	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied", Body: "Access Denied"})
		_, err := uploadWindow(t.Context(), newTestStage(b, 64<<20, nil), testJob(), []byte("x"))
		collect(err)

		odd := testJob()
		odd.Intent.Format = "csv"
		_, err = uploadWindow(t.Context(), newTestStage(b, 64<<20, nil), odd, []byte("x"))
		collect(err)
		nothing := testJob()
		nothing.Listing.Records = 3
		collect(newTestStage(b, 64<<20, nil).Do(t.Context(), stages.Chunk{Job: nothing, EndOfJob: true}, nil))

		huge := &objectWriter{
			client: b.Client, key: "queen/k", limits: objectLimits{partSize: MinPart}, size: maxParts*MinPart + 1,
		}
		collect(huge.uploadPending(t.Context()))
		collect((&StageOptions{PartSize: 1}).Validate())

		s := newTestStage(b, 64<<20, nil)
		var pool stages.ChunkPool
		none := func(*stages.Uploaded) error { return nil }
		first, second := testJob(), testJob()
		second.Intent.K = 2
		if err := s.Do(t.Context(), newChunk(&pool, first, []byte("x")), none); err != nil {
			t.Fatal(err)
		}
		collect(s.Do(t.Context(), newChunk(&pool, second, []byte("x")), none))
		collect(s.Drain(t.Context(), none))
	})
	return out
}
