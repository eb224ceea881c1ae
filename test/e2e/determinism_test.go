package e2e

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"queen/test/harness"
)

// TestObjectBytesDoNotDependOnResources checks that the objects of a window are identical on
// different machines. Two processes mirror the same log. The first has one core, little memory, one
// reader and multipart uploads. The second has eight cores, much memory, many readers and single
// PUTs. In every format, codec and layout, both must put the same bytes under the same keys. The
// Python audit also rejects an object that has more than one zstd frame or gzip member.
func TestObjectBytesDoNotDependOnResources(t *testing.T) {
	origin := filepath.Join(t.TempDir(), "data")
	fill(t, origin, 24, mixedPayload)
	small := []string{
		"GOMAXPROCS", "1", "QUEEN_S3_MEMORY_MB", "64", "QUEEN_S3_MULTIPART_THRESHOLD_MB", "5",
		"QUEEN_S3_FETCH_CONCURRENCY", "1", "QUEEN_S3_THREADS", "1",
	}
	large := []string{
		"GOMAXPROCS", "8", "QUEEN_S3_MEMORY_MB", "512", "QUEEN_S3_MULTIPART_THRESHOLD_MB", "64",
		"QUEEN_S3_FETCH_CONCURRENCY", "16", "QUEEN_S3_THREADS", "4",
	}

	seen := map[string]bool{}
	for _, s := range outputFormats(t) {
		if s.align != "hour" { // the alignment affects only where a window ends
			continue
		}
		seen[s.format+s.codec+s.layout] = true
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			env := append(s.env(), "QUEEN_S3_TARGET_MB", "10")
			one := mirror(t, origin, harness.GatewayBucket(t), "", slices.Concat(env, small))
			two := mirror(t, origin, harness.GatewayBucket(t), "", slices.Concat(env, large))

			if len(one.data) < map[string]int{"merged": 2, "per-partition": 6}[s.layout] ||
				!maps.Equal(one.data, two.data) {
				t.Errorf("the two made different objects:\n%v\n%v", one.data, two.data)
			}
			if !maps.Equal(one.manifests, two.manifests) {
				t.Errorf("the two made different manifests (committedAt aside):\n%v\n%v", one.manifests, two.manifests)
			}
			if s.layout == "merged" && (one.puts < 2 || two.puts != 1) {
				t.Errorf("window 1 was uploaded in %d and %d requests; the test wants parts here and one PUT there",
					one.puts, two.puts)
			}
		})
	}

	if len(seen) < 10 {
		t.Errorf("only %v", slices.Sorted(maps.Keys(seen)))
	}
}

// mixedPayload returns a payload with two parts. The first part does not compress, so that an
// object is large enough for a multipart upload. The second part repeats itself at short and long
// distances, which gives a codec a choice of matches. Without that choice, a codec would write the
// same bytes at any concurrency, and the test could not fail.
func mixedPayload(random *rand.ChaCha8, kib int) string {
	blob := randomPayload(random, kib*3/4)
	var b strings.Builder
	fmt.Fprintf(&b, `{"blob":%s,"rows":[0`, blob)
	for i := 1; b.Len() < kib<<10; i++ {
		fmt.Fprintf(&b, `,{"id":%q,"customer":"cust-%d","total":%d.00}`, blob[i*7:i*7+8], i%90, i*i)
	}
	return b.String() + "]}"
}
