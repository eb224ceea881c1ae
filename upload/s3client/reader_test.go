package s3client

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// Reading an opened object has no total timeout, but fails if no byte arrives for ResponseTimeout.
func TestOpenHasIdleTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Put("k", fakes3.Pattern(20))
		b.s3.Script(fakes3.Rule{Op: "get", Trickle: 50 * time.Second, Times: 1},
			fakes3.Rule{Op: "get", Trickle: 70 * time.Second})

		body, err := b.Open(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(body); err != nil || len(got) != 20 {
			t.Errorf("%d bytes, %v", len(got), err)
		}
		if body.Close() != nil {
			t.Error("close")
		}

		b.opts.Attempts = 1
		checkDuration(t, 60*time.Second, 61*time.Second, func() {
			if _, err := b.Open(t.Context(), "k"); !errors.Is(err, errIdle) {
				t.Errorf("got %v", err)
			}
		})
	})
}

// A truncated body is resumed at the same offset. The read fails if the object has changed, or if no
// attempt delivers a byte.
func TestOpenResumesTruncatedBody(t *testing.T) {
	want := fakes3.Pattern(1000)
	half := fakes3.Rule{Op: "get", Disconnect: fakes3.MidResponse}
	once, twice := half, half
	once.Times, twice.Times = 1, 2

	for name, c := range map[string]struct {
		rules     []fakes3.Rule
		overwrite bool // the object is overwritten during the read
		gets      int
		wantErr   string
	}{
		"truncated twice": {rules: []fakes3.Rule{twice}, gets: 3},
		// Each response delivers half of the rest, so the read reaches 500, 750, ... 999 bytes.
		// Then all attempts deliver nothing.
		"always truncated": {rules: []fakes3.Rule{half}, wantErr: "EOF"},
		"overwritten":      {rules: []fakes3.Rule{once}, overwrite: true, gets: 2, wantErr: "412 PreconditionFailed"},
		"range ignored": {
			rules: []fakes3.Rule{once, {Op: "get", Status: 200, Body: string(want)}}, wantErr: errWrongRange.Error(),
		},
		"short range": {rules: []fakes3.Rule{once, {Op: "get", Status: 206, Body: string(want[500:800]),
			Header: http.Header{"Content-Range": {"bytes 500-799/1000"}}}}, wantErr: errWrongRange.Error()},
		"wrong range": {
			rules: []fakes3.Rule{once, {Op: "get", Status: 206, Body: string(want[400:]),
				Header: http.Header{"Content-Range": {"bytes 400-999/1000"}}}}, wantErr: errWrongRange.Error(),
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Put("k", want)
				b.s3.Script(c.rules...)

				body, err := b.Open(t.Context(), "k")
				if err != nil {
					t.Fatal(err)
				}
				defer body.Close()
				if c.overwrite {
					b.s3.Put("k", fakes3.Pattern(999))
				}

				got, err := io.ReadAll(body)
				if (c.wantErr == "" && (err != nil || !bytes.Equal(got, want))) ||
					(c.wantErr != "" && (err == nil || !strings.Contains(err.Error(), c.wantErr))) {
					t.Errorf("%d bytes, %v", len(got), err)
				}
				if n := len(b.s3.Requests()); c.gets > 0 && n != c.gets {
					t.Errorf("%d requests, want %d", n, c.gets)
				}
			})
		})
	}
}

// Open is retried like any other request, so that one transient error does not end a long read.
func TestOpenIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Put("k", fakes3.Pattern(20))
		b.s3.Script(fakes3.Rule{Op: "get", Status: 503, Code: "SlowDown", Times: 1},
			fakes3.Rule{Op: "get", Disconnect: fakes3.BeforeBody, Times: 1})
		body, err := b.Open(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		defer body.Close()
		time.Sleep(b.opts.ResponseTimeout / 2) // the body must outlive the attempt
		if got, err := io.ReadAll(body); err != nil || len(got) != 20 {
			t.Errorf("%d bytes, %v", len(got), err)
		}
	})
}

func TestReadsSurviveABreakBeforeTheFirstByte(t *testing.T) {
	// Half of a body of one byte is nothing.
	cut := fakes3.Rule{Op: "get", Disconnect: fakes3.MidResponse, Times: 3}
	for name, c := range map[string]struct {
		object string
		rule   fakes3.Rule
	}{
		"first response":   {object: "a", rule: cut},
		"resumed response": {object: "ab", rule: cut},
		"stall":            {object: "ab", rule: fakes3.Rule{Op: "get", Trickle: time.Hour, Times: 1}},
		"empty object":     {rule: fakes3.Rule{Op: "put"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Put("k", []byte(c.object))
				b.s3.Script(c.rule)
				body, err := b.Open(t.Context(), "k")
				if err != nil {
					t.Fatal(err)
				}
				defer body.Close()
				if got, err := io.ReadAll(body); err != nil || string(got) != c.object {
					t.Errorf("Open: %q, %v", got, err)
				}

				b.s3.Script(c.rule)
				got := make([]byte, len(c.object))
				if _, err := b.ReadAt(t.Context(), "k", got, 0); err != nil || string(got) != c.object {
					t.Errorf("ReadAt: %q, %v", got, err)
				}
			})
		})
	}
}
