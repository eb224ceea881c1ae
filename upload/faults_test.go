package upload

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/upload/s3client"
)

// Errors name the missing permission. s3:PutObject and s3:GetObject are enough to upload a window.
func TestErrorNamesMissingPermission(t *testing.T) {
	rounds.Slow(t)
	for op, permission := range map[string]string{
		"put": "s3:PutObject", "multipart_create": "s3:PutObject", "multipart_part": "s3:PutObject",
		"multipart_complete": "s3:PutObject", "list": "s3:ListBucket", "multipart_abort": "s3:AbortMultipartUpload",
		"get": "s3:GetObject", "head": "s3:GetObject",
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(fakes3.Rule{Op: op, Status: 403, Code: "AccessDenied", Body: "Access Denied"})

			_, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(), fakes3.Pattern(twoParts))
			switch op {
			case "list", "get", "head", "multipart_abort":
				if err != nil {
					t.Errorf("upload failed without %s on %s: %v", permission, op, err)
				}
			default:
				if err == nil || !strings.Contains(err.Error(), permission+" on this bucket and prefix") {
					t.Errorf("%s: %v", op, err)
				}
			}

			if op == "get" || op == "head" {
				b.s3.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"})
				if err := b.Probe(t.Context(), "queen"); op == "head" &&
					(err == nil || !strings.Contains(err.Error(), permission)) {
					t.Errorf("probe without %s: %v", permission, err)
				}
			}
		})
	}
}

// A failed attempt aborts only its own multipart upload. It leaves other uploads alone, even for
// the same key. The next attempt starts a new upload.
func TestForeignUploadsAreNotAborted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		foreign, err := b.CreateMultipart(t.Context(), testDataKey, "text/plain")
		if err != nil {
			t.Fatal(err)
		}

		b.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 2, Times: 1, Status: 400, Code: "InvalidRequest"})
		s := newTestStage(b, 5<<20, nil)
		if _, err := uploadWindow(t.Context(), s, testJob(), fakes3.Pattern(threeParts)); err == nil {
			t.Fatal("upload succeeded, want an error")
		}
		if b.s3.OpenUploads() != 1 {
			t.Errorf("%d open uploads, want only the foreign one", b.s3.OpenUploads())
		}

		if _, err := uploadWindow(t.Context(), s, testJob(), fakes3.Pattern(threeParts)); err != nil ||
			b.s3.OpenUploads() != 1 {
			t.Errorf("the next attempt: %v, %d open uploads", err, b.s3.OpenUploads())
		}

		var ids []string
		for _, r := range b.s3.Requests() {
			id := r.Query.Get("uploadId")
			if r.Op == "multipart_abort" && id == foreign {
				t.Error("a foreign upload was aborted")
			}
			if r.Op == "multipart_complete" || r.Op == "multipart_abort" {
				ids = append(ids, r.Op+" "+id)
			}
			if r.Query.Has("uploads") && r.Method == http.MethodGet {
				t.Error("uploads were listed")
			}
		}
		if want := []string{"multipart_abort upload-2", "multipart_complete upload-3"}; !slices.Equal(ids, want) {
			t.Errorf("ended %q, want %q", ids, want)
		}
	})
}

// Encryption headers are sent only with the requests that create an object, and only if encryption
// is configured.
func TestEncryptionWorksWithStrictStore(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct{ sse, key string }{{"", ""}, {"AES256", ""}, {"aws:kms", ""}, {"aws:kms", "key-1"}} {
			b := newTestBucket(t, fakes3.Options{Proxy: func(r *http.Request) {
				query := r.URL.Query()
				createsObject := (r.Method == http.MethodPut && !query.Has("partNumber")) || query.Has("uploads")
				if !createsObject && r.Header.Get("X-Amz-Server-Side-Encryption") != "" {
					r.Header.Set("X-Amz-Content-Sha256", "rejected") // so that the signature fails
				}
			}}, func(o *s3client.Options) { o.SSE, o.KMSKeyID = c.sse, c.key })
			if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
				fakes3.Pattern(twoParts)); err != nil {
				t.Errorf("%+v: %v", c, err)
			}

			for _, r := range b.s3.Requests() {
				if r.Op == "put" && (r.Header.Get("X-Amz-Server-Side-Encryption") != c.sse ||
					r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id") != c.key) {
					t.Errorf("%+v: %v", c, r.Header)
				}
			}
		}
	})
}

// The client uses only what works alike in all stores. It sends no DELETE of an object, no
// conditional request and no listing. It never uses a key as the directory of another key, because
// a store that is backed by a file system could not hold both.
func TestOnlyPortableOperationsAreUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 2, Times: 1, Status: 400, Code: "InvalidRequest"})
		s := newTestStage(b, 5<<20, nil)
		redo := testJob()
		redo.Redo = true

		_, failed := uploadWindow(t.Context(), s, testJob(), fakes3.Pattern(twoParts))
		_, err := uploadWindow(t.Context(), s, redo, fakes3.Pattern(twoParts))
		if failed == nil || err != nil || b.Probe(t.Context(), "queen") != nil {
			t.Fatal(failed, err)
		}

		for _, r := range b.s3.Requests() {
			if r.Op == "delete" || r.Op == "list" {
				t.Errorf("%s %s", r.Op, r.Key)
			}
			for name := range r.Header {
				if strings.HasPrefix(name, "If-") || strings.HasPrefix(name, "X-Amz-Copy") || name == "Range" {
					t.Errorf("%s sends %s", r.Op, name)
				}
			}
		}

		keys := b.s3.Keys()
		for _, a := range keys {
			for _, c := range keys {
				if strings.HasPrefix(c, a+"/") {
					t.Errorf("key %s is nested under key %s", c, a)
				}
			}
		}
	})
}

// If two requests race to complete an upload, a gateway may fail one of them with 404 or 409. The
// upload then counts as complete if the object is stored. Otherwise it is attempted again.
func TestRacingCompletionsConverge(t *testing.T) {
	for name, rules := range map[string][]fakes3.Rule{
		"response lost":         {{Op: "multipart_complete", Times: 1, Disconnect: fakes3.BeforeResponse}},
		"conflict, not applied": {{Op: "multipart_complete", Times: 1, Status: 409, Code: "OperationAborted"}},
		"conflict, applied": {{
			Op: "multipart_complete", Times: 1, Status: 409, Code: "OperationAborted", Apply: true,
		}},
		"500, applied": {{
			Op: "multipart_complete", Times: 1, Status: 500, Code: "InternalError", Apply: true,
		}},
		"PUT conflicts with a delayed one": {{Op: "put", Times: 2, Status: 409, Code: "ConditionalRequestConflict"}},
		"200 with error, applied": {{
			Op: "multipart_complete", Times: 1, Status: 200, Code: "InternalError", Apply: true,
		}},
		"200 with error, not applied": {{Op: "multipart_complete", Times: 2, Status: 200, Code: "InternalError"}},
		"removed by a lifecycle rule": {{Op: "multipart_complete", Times: 1, Status: 500}, {
			Op: "multipart_complete", Times: 1, Status: 404, Code: "NoSuchUpload",
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(rules...)
			data := fakes3.Pattern(twoParts)
			s := newTestStage(b, 5<<20, nil)

			_, err := uploadWindow(t.Context(), s, testJob(), data)
			if e, ok := errors.AsType[*s3client.Error](err); ok && e.Retryable { // the sink starts the window again
				_, err = uploadWindow(t.Context(), s, testJob(), data)
			}
			if got, _ := b.s3.Object(testDataKey); err != nil || !bytes.Equal(got, data) || b.s3.OpenUploads() != 0 {
				t.Errorf("%s: %v, %d bytes, %d open uploads", name, err, len(got), b.s3.OpenUploads())
			}
		})
	}
}

// The whole window is stored despite fifty transient faults of all kinds.
func TestUploadSurvivesTransientFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Times: 10, Disconnect: fakes3.BeforeBody}, fakes3.Rule{Times: 10, Status: 500},
			fakes3.Rule{Times: 10, Status: 503},
			fakes3.Rule{Times: 10, Disconnect: fakes3.MidBody},
			fakes3.Rule{Times: 10, Disconnect: fakes3.BeforeResponse})
		data := fakes3.Pattern(threeParts)
		s := newTestStage(b, 5<<20, nil)

		for n := 0; ; n++ {
			up, err := uploadWindow(t.Context(), s, testJob(), data)
			if err == nil {
				if up.Records != 3 {
					t.Error("wrong record count")
				}
				break
			}
			if e, ok := errors.AsType[*s3client.Error](err); !ok || !e.Retryable || n > 20 {
				t.Fatal(err)
			}
		}

		if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
			t.Errorf("%d bytes", len(got))
		}
		if n := len(b.s3.Requests()); n < 50 {
			t.Errorf("%d requests", n)
		}
	})
}

// A 2xx response without a valid ETag may come from a proxy and must be retried. The part count in
// an ETag must match the parts sent.
func TestInvalidSuccessResponseIsRetried(t *testing.T) {
	rounds.Slow(t)
	md5 := strings.Repeat("0", 32)
	for name, rule := range map[string]fakes3.Rule{
		"no content":              {Op: "put", Status: 204, Times: 1},
		"proxy page for PUT":      {Op: "put", Status: 200, Body: "<html>maintenance</html>", Times: 1},
		"proxy page for complete": {Op: "multipart_complete", Status: 200, Body: "<html>maintenance</html>", Times: 1},
		"wrong part count": {Op: "multipart_complete", Status: 200, Times: 1,
			Body: `<CompleteMultipartUploadResult><ETag>&quot;` + md5 +
				`-9&quot;</ETag></CompleteMultipartUploadResult>`},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(rule)
			data := fakes3.Pattern(threeParts)
			threshold := int64(5 << 20)
			if rule.Op == "put" {
				threshold = 64 << 20
			}

			if _, err := uploadWindow(t.Context(), newTestStage(b, threshold, nil), testJob(), data); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
				t.Errorf("%s: treated as success with %d bytes stored", name, len(got))
			}
		})
	}
}

// When the store rejects the credentials, the client reloads them. The upload in progress sends its
// remaining parts and its manifest with the new credentials, and is not restarted.
func TestCredentialRotationDoesNotRestartUpload(t *testing.T) {
	dir := fakes3.IsolateCredentials(t)
	b := newTestBucket(t, fakes3.Options{}, func(o *s3client.Options) {
		o.AccessKey, o.SecretKey, o.UseDefaultCredentials = "", "", true
		o.Random = func() float64 { return 0 }
		o.Attempts = 2
	})

	rotate := func(access, secret string) {
		text := fmt.Sprintf("[default]\naws_access_key_id=%s\naws_secret_access_key=%s\n", access, secret)
		if err := os.WriteFile(filepath.Join(dir, "credentials"), []byte(text), 0o600); err != nil {
			t.Error(err)
		}
		b.s3.SetCredentials(fakes3.Credentials{Access: access, Secret: secret})
	}

	rotate("A1", "S1")
	var once sync.Once
	s := newTestStage(b, 5<<20, func(string) { // between two parts
		once.Do(func() { rotate("A2", "S2") })
	})

	data := fakes3.Pattern(threeParts)
	if _, err := uploadWindow(t.Context(), s, testJob(), data); err != nil {
		t.Fatal(err)
	}
	if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) || b.s3.OpenUploads() != 0 {
		t.Errorf("%d bytes stored, %d open uploads", len(got), b.s3.OpenUploads())
	}
	if b.count("multipart_create 200") != 1 {
		t.Error("the upload was restarted")
	}
}

// The check that was passed to WithPermit runs before every attempt, including retries. If the
// check fails, the request is not sent.
func TestPermitIsCheckedBeforeEachAttempt(t *testing.T) {
	errDenied := errors.New("lease expired")
	for _, c := range []struct {
		name    string
		permits int
		script  fakes3.Rule
		size    int
		sent    string
	}{
		{"before the first request", 0, fakes3.Rule{}, 1 << 20, ""},
		{"between two attempts", 1, fakes3.Rule{Op: "put", Status: 500}, 1 << 20, "put"},
		{"between the object and its manifest", 1, fakes3.Rule{}, 1 << 20, "put"},
		{"before completion", 3, fakes3.Rule{}, MaxPart + 1<<20,
			"multipart_create multipart_part multipart_part multipart_abort"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				if c.script.Op != "" {
					b.s3.Script(c.script)
				}

				var left atomic.Int32
				left.Store(int32(c.permits))
				permitted := b.WithPermit(func() error {
					if left.Add(-1) < 0 {
						return errDenied
					}
					return nil
				})
				stage := newJoinedStage(StageOptions{
					Client: permitted, Sink: "default", Tenant: testTenant, Threshold: 5 << 20, Describe: describe,
				})

				if _, err := uploadWindow(t.Context(), stage, testJob(), fakes3.Pattern(c.size)); !errors.Is(err,
					errDenied) {
					t.Errorf("error %v", err)
				}
				if got := ops(b.s3.Requests()); got != c.sent {
					t.Errorf("sent %q, want %q", got, c.sent)
				}
			})
		})
	}
}
