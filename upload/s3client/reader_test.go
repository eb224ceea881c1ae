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

// P18: reading an opened object has no total time limit, but fails if no byte comes within the
// limit.
func TestP18OpenedObjectStops(t *testing.T) {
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
		checkDuration(t, 60*time.Second, 61*time.Second, func() {
			body, err := b.Open(t.Context(), "k")
			if err != nil {
				t.Fatal(err)
			}
			defer body.Close()
			if _, err := io.ReadAll(body); !errors.Is(err, errIdle) ||
				err.Error() != "get s3://lake/k: the object has stopped in the middle: no byte of it has come for 1m0s" {
				t.Errorf("got %v", err)
			}
		})
	})
}

// A body that breaks off is continued at the same offset, but not if the object has changed, and
// not forever.
func TestOpenReadsOn(t *testing.T) {
	want := fakes3.Pattern(1000)
	half := fakes3.Rule{Op: "get", Disconnect: fakes3.MidResponse}
	once, twice := half, half
	once.Times, twice.Times = 1, 2
	for name, c := range map[string]struct {
		rules []fakes3.Rule
		moved bool // the key gets another object meanwhile
		gets  int
		says  string
	}{
		"broken twice": {rules: []fakes3.Rule{twice}, gets: 3},
		// 500, 750, ... 999 bytes, and then half of one, which is none
		"broken for ever": {rules: []fakes3.Rule{half}, gets: 11, says: "EOF"},
		"another object":  {rules: []fakes3.Rule{once}, moved: true, gets: 2, says: "412 PreconditionFailed"},
		"a store that has no rests": {
			rules: []fakes3.Rule{once, {Op: "get", Status: 200, Body: string(want)}}, says: errWrongRange.Error(),
		},
		"a store that sends less": {rules: []fakes3.Rule{once, {Op: "get", Status: 206, Body: string(want[500:800]),
			Header: http.Header{"Content-Range": {"bytes 500-799/1000"}}}}, says: errWrongRange.Error()},
		"a store that sends another part": {
			rules: []fakes3.Rule{once, {Op: "get", Status: 206, Body: string(want[400:]),
				Header: http.Header{"Content-Range": {"bytes 400-999/1000"}}}}, says: errWrongRange.Error(),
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
				if c.moved {
					b.s3.Put("k", fakes3.Pattern(999))
				}
				got, err := io.ReadAll(body)
				if c.says == "" && (err != nil || !bytes.Equal(got, want)) ||
					c.says != "" && (err == nil || !strings.Contains(err.Error(), c.says)) {
					t.Errorf("%d bytes, %v", len(got), err)
				}
				if n := len(b.s3.Requests()); c.gets > 0 && n != c.gets {
					t.Errorf("%d requests, want %d", n, c.gets)
				}
			})
		})
	}
}

// Opening an object is retried like any other request, so that a store that is busy once does not
// end an audit of hours.
func TestOpenIsTriedAgain(t *testing.T) {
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
		time.Sleep(b.opts.ResponseTimeout / 2) // the limits of the attempts have ended with them
		if got, err := io.ReadAll(body); err != nil || len(got) != 20 {
			t.Errorf("%d bytes, %v", len(got), err)
		}
	})
}
