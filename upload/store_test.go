//go:build store

package upload

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"queen/internal/base/secret"
	"queen/internal/testutil/fakes3"
	"queen/upload/s3client"
)

// realStore returns a client of a running store, whose address and keys are in the environment.
// test/e2e starts such a store and runs the tests of this file.
func realStore(t *testing.T, change func(*s3client.Options)) *s3client.Client {
	t.Helper()
	o := s3client.Options{
		Endpoint: os.Getenv("STORE_ENDPOINT"), Region: "us-east-1", Bucket: os.Getenv("STORE_BUCKET"),
		AccessKey: os.Getenv("STORE_ACCESS_KEY"),
		SecretKey: secret.String(os.Getenv("STORE_SECRET_KEY")), PathStyle: true, Attempts: 1,
	}
	if change != nil {
		change(&o)
	}
	c, err := s3client.New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// hostileKeys returns keys with characters and lengths that stores tend to mishandle.
func hostileKeys() []string {
	return []string{
		"plain", "a b", "a+b", "a%20b", "a%2Fb", "50%",
		"a=b", "a:b", "a~b", "a&b=c;d", "a,b", "a@b$c", "!*'()", "a#b?c", `a"b<c>d`, "a|b^c`d",
		"{json}", "[0]", "ключ", "注文", "🛒", "e\u0301", "\u00e9", "é%C3%A9",
		"..a", "a..", "...", "queue=..", "tenant=../x", "tenant=x/queue=_queen/w",
		strings.Repeat("s", 255), strings.Repeat("d/", 400) + "k",
	}
}

// A real store accepts the signature for each of the hostileKeys. PUT, GET and HEAD work, and a
// listing returns each key unchanged.
func TestRealStoreAcceptsEveryKey(t *testing.T) {
	c := realStore(t, nil)
	prefix := "names/"
	for i, key := range hostileKeys() {
		data := []byte(strings.Repeat(key, i+1))
		if err := c.Put(t.Context(), prefix+key, "text/plain", data); err != nil {
			t.Errorf("%q: %v", key, err)
			continue
		}
		got, found, err := c.Get(t.Context(), prefix+key, 1<<20)
		if err != nil || !found || !bytes.Equal(got, data) {
			t.Errorf("%q: %d bytes, found %v, %v", key, len(got), found, err)
		}
		if size, found, err := c.Head(t.Context(), prefix+key); err != nil || !found || size != int64(len(data)) {
			t.Errorf("%q: HEAD %d %v %v", key, size, found, err)
		}
	}

	var listed, want []string
	for o, err := range c.List(t.Context(), prefix, "") {
		if err != nil {
			t.Fatal(err)
		}
		listed = append(listed, o.Key)
	}
	for _, key := range hostileKeys() {
		want = append(want, prefix+key)
	}

	slices.Sort(want)
	slices.Sort(listed)
	if !slices.Equal(listed, want) {
		t.Errorf("listed %.2000q, want %.2000q", listed, want)
	}
}

// Stores normalize keys like "x/../y", so the sink never produces them. A request for such a key
// must still have a valid signature.
func TestRealStoreVerifiesUnnormalizedKeys(t *testing.T) {
	c := realStore(t, nil)
	for _, key := range []string{"x/../y", "x//y", "./z", "..", "a/./b", "/lead"} {
		err := c.Put(t.Context(), key, "text/plain", []byte("x"))
		if e, ok := errors.AsType[*s3client.Error](err); ok && (e.Code == "SignatureDoesNotMatch" || e.Status == 0 ||
			e.Status == 403) {
			t.Errorf("%q: %v", key, err)
		}
	}
}

// Errors explain their cause with a real store too, not only with the fake.
func TestRealStoreErrorsHaveHints(t *testing.T) {
	for wantText, change := range map[string]func(*s3client.Options){
		"there is no bucket \"other\"":          func(o *s3client.Options) { o.Bucket = "other" },
		"the secret key is wrong":               func(o *s3client.Options) { o.SecretKey = "wrong" },
		"unknown access key":                    func(o *s3client.Options) { o.AccessKey = "nobody" },
		"the bucket is not in region eu-west-9": func(o *s3client.Options) { o.Region = "eu-west-9" },
		"can be reached from here":              func(o *s3client.Options) { o.Endpoint = "http://127.0.0.1:1" },
	} {
		c := realStore(t, change)
		if err := c.Put(t.Context(), "k", "text/plain", []byte("x")); err == nil ||
			!strings.Contains(err.Error(), wantText) {
			t.Errorf("put: %v, want %q", err, wantText)
		}
		if err := c.Probe(t.Context(), "queen"); err == nil {
			t.Errorf("probe succeeded, want %q", wantText)
		} else if !strings.Contains(err.Error(), wantText) {
			t.Errorf("probe: %v, want %q", err, wantText)
		}
	}

	long := realStore(t, nil)
	if err := long.Put(t.Context(), strings.Repeat("s", 256), "text/plain", []byte("x")); err == nil ||
		!strings.Contains(err.Error(), "use a shorter prefix or queue name") {
		t.Errorf("a long segment: %v", err)
	}
	if err := long.Probe(t.Context(), "queen"); err != nil {
		t.Errorf("probe: %v", err)
	}
}

// A real store accepts multipart uploads with each encryption setting. A second upload overwrites
// the first, an aborted upload takes no more parts, and a missing key is not an error.
func TestRealStoreAcceptsMultipartWindows(t *testing.T) {
	for i, sse := range []string{"", "AES256", "aws:kms"} {
		c := realStore(t, func(o *s3client.Options) { o.SSE, o.Attempts = sse, 6 })
		job := testJob()
		job.Intent.Prefix = "windows" + string(rune('a'+i))
		data := fakes3.Pattern(23 << 20)
		s := newJoinedStage(StageOptions{
			Client: c, Sink: "default", Tenant: testTenant, Threshold: 5 << 20, PartSize: MinPart, Describe: describe,
		})

		for range 2 { // the second upload overwrites the first
			up, err := uploadWindow(t.Context(), s, job, data)
			if err != nil || up == nil {
				t.Fatalf("sse %q: %v", sse, err)
			}
		}

		key, err := DataKey(job.Intent, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl.zst"})
		if err != nil {
			t.Fatal(err)
		}
		if got, found, err := c.Get(t.Context(), key, 64<<20); err != nil || !found || !bytes.Equal(got, data) {
			t.Errorf("sse %q: %d bytes, %v, %v", sse, len(got), found, err)
		}

		id, err := c.CreateMultipart(t.Context(), key, "text/plain")
		if err != nil {
			t.Fatal(err)
		}
		c.AbortMultipart(t.Context(), key, id)
		_, err = c.UploadPart(t.Context(), key, id, 1, [][]byte{[]byte("x")}, fakes3.SHA256([]byte("x")))
		if e, ok := errors.AsType[*s3client.Error](err); !ok || e.Code != "NoSuchUpload" {
			t.Errorf("part of an aborted upload: %v", err)
		}
		if _, found, err := c.Get(t.Context(), "not-there", 10); found || err != nil {
			t.Errorf("absent: %v %v", found, err)
		}
	}
}
