package upload

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/upload/s3client"
)

// By default, the SDK adds checksum headers, trailers and chunked bodies. Some stores reject these,
// so no request may have them.
func TestNoChecksumHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
			fakes3.Pattern(twoParts)); err != nil {
			t.Fatal(err)
		}

		for _, r := range b.s3.Requests() {
			for name := range r.Header {
				if low := strings.ToLower(name); strings.HasPrefix(low, "x-amz-checksum") ||
					strings.HasPrefix(low, "x-amz-sdk-checksum") ||
					low == "x-amz-trailer" || low == "content-encoding" || low == "expect" {
					t.Errorf("%s sends %s", r.Op, name)
				}
			}

			if (r.Header.Get("Content-Length") == "" && r.Bytes > 0) || len(r.Header["Transfer-Encoding"]) > 0 {
				t.Errorf("%s sends a body of unknown length", r.Op)
			}
			if strings.Contains(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING") ||
				r.Header.Get("X-Amz-Content-Sha256") == "UNSIGNED-PAYLOAD" {
				t.Errorf("%s does not sign its body", r.Op)
			}
		}
	})
}

// An ETag is an opaque string, whatever it looks like.
func TestETagsAreOpaque(t *testing.T) {
	rounds.Slow(t)
	for _, tag := range []string{`"abc-2"`, "unquoted", `"` + strings.Repeat("f", 32) + `"`, `W/"x<&>'y"`} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{ETag: func([]byte) string { return tag }}, nil)
			data := fakes3.Pattern(threeParts)
			if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(), data); err != nil {
				t.Fatalf("tag %s: %v", tag, err)
			}
			if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
				t.Errorf("tag %s: %d bytes stored", tag, len(got))
			}
		})
	}
}

// Encryption headers are sent only with a PUT and with the creation of a multipart upload.
func TestEncryptionHeadersOnlyOnCreation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *s3client.Options) { o.SSE, o.KMSKeyID = "aws:kms", "key-1" })
		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
			fakes3.Pattern(twoParts)); err != nil {
			t.Fatal(err)
		}
		for _, r := range b.s3.Requests() {
			want := r.Op == "put" || r.Op == "multipart_create"
			got := r.Header.Get("X-Amz-Server-Side-Encryption") == "aws:kms" &&
				r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id") == "key-1"
			none := len(r.Header["X-Amz-Server-Side-Encryption"]) == 0 &&
				len(r.Header["X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"]) == 0
			if (want && !got) || (!want && !none) {
				t.Errorf("%s: %v", r.Op, r.Header)
			}
		}
	})
}

// Objects have no Content-Encoding, and no request has an empty or unwanted header.
func TestNoUnwantedHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
			fakes3.Pattern(twoParts)); err != nil {
			t.Fatal(err)
		}

		for _, r := range b.s3.Requests() {
			for name, values := range r.Header {
				switch name {
				case "Content-Encoding", "X-Amz-Acl", "X-Amz-Tagging", "X-Amz-Storage-Class",
					"Accept-Encoding", "Expect":
					t.Errorf("%s sends %s: %q", r.Op, name, values)
				}
				if len(values) != 1 || values[0] == "" {
					t.Errorf("%s sends %s: %q", r.Op, name, values)
				}
			}
		}
	})
}

// Every request is counted under its operation and status code.
func TestEveryRequestIsObserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "multipart_part", Times: 1, Status: 503},
			fakes3.Rule{Op: "put", Times: 1, Disconnect: fakes3.BeforeBody})

		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
			fakes3.Pattern(twoParts)); err != nil {
			t.Fatal(err)
		}
		if _, _, err := b.Get(t.Context(), testManifestKey, 1<<20); err != nil {
			t.Fatal(err)
		}
		b.AbortMultipart(t.Context(), "k", "none")

		want := map[string]int{
			"multipart_create 200": 1, "multipart_part 503": 1, "multipart_part 200": 2, "multipart_complete 200": 1,
			"put 0": 1, "put 200": 1, "get 200": 1, "multipart_abort 404": 1,
		}
		if got := fmt.Sprint(b.counts); got != fmt.Sprint(want) {
			t.Errorf("counted %s", got)
		}
	})
}
