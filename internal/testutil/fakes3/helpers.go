package fakes3

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Transcript lists requests as "op key status" with the named headers. It first sorts consecutive
// multipart_part requests by part number, which modifies reqs.
func Transcript(reqs []Request, headers ...string) string {
	var out strings.Builder
	slices.SortStableFunc(reqs, func(a, b Request) int {
		if a.Op != "multipart_part" || b.Op != "multipart_part" {
			return 0
		}
		return strings.Compare(a.Query.Get("partNumber"), b.Query.Get("partNumber"))
	})

	for _, r := range reqs {
		fmt.Fprintf(&out, "%s %s", r.Op, r.Key)
		if n := r.Query.Get("partNumber"); n != "" {
			fmt.Fprintf(&out, " part=%s", n)
		}
		if r.Bytes > 0 {
			fmt.Fprintf(&out, " bytes=%d", r.Bytes)
		}
		for _, h := range headers {
			if v := r.Header.Get(h); v != "" {
				fmt.Fprintf(&out, " %s=%s", h, v)
			}
		}
		fmt.Fprintf(&out, " -> %d\n", r.Status)
	}
	return out.String()
}

// SHA256 returns the hash of data in the form of Request.SHA256.
func SHA256(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// Pattern returns n deterministic pseudo-random bytes. The race detector is off for this function,
// because it would be twenty times slower and touches no shared memory.
//
//go:norace
func Pattern(n int) []byte {
	out := make([]byte, n)
	x := uint32(1)
	for i := range out {
		x = x*1664525 + 1013904223
		out[i] = byte(x >> 24)
	}
	return out
}

// IsolateCredentials hides the host's AWS credentials from a test: environment variables, shared
// files and the metadata service. It returns the directory in which the SDK then looks for the
// files "credentials" and "config".
func IsolateCredentials(t *testing.T) (dir string) {
	t.Helper()
	for _, line := range os.Environ() {
		if name, _, _ := strings.Cut(line, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	dir = t.TempDir()
	t.Setenv("HOME", dir)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(dir, "credentials"))
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(dir, "config"))
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	return dir
}
