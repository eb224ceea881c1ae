package schemaregistry

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

// fakeRegistry answers the requests of a Registry without a network.
type fakeRegistry struct {
	*Registry

	mu        sync.Mutex
	documents map[string]any           // by path
	delays    map[string]time.Duration // by path
	requests  int
	// Until availableAt, requests get the status outage, or a refused connection if that is 0.
	availableAt time.Time
	outage      int
}

func newFakeRegistry(t testing.TB) *fakeRegistry {
	f := &fakeRegistry{documents: map[string]any{}, delays: map[string]time.Duration{}}
	var err error
	f.Registry, err = New(Options{
		URL: "http://registry/v6", User: "ada", Password: "hunter2", Now: time.Now, Transport: f,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	return f
}

func (f *fakeRegistry) RoundTrip(request *http.Request) (*http.Response, error) {
	f.mu.Lock()
	f.requests++
	document, delay := f.documents[request.URL.Path], f.delays[request.URL.Path]
	isDown, outage := time.Now().Before(f.availableAt), f.outage
	f.mu.Unlock()

	if isDown && outage == 0 {
		return nil, syscall.ECONNREFUSED
	}
	select {
	case <-time.After(delay):
	case <-request.Context().Done():
		return nil, request.Context().Err()
	}

	w := httptest.NewRecorder()
	if isDown {
		w.WriteHeader(outage)
	} else if user, password, _ := request.BasicAuth(); user != "ada" || password != "hunter2" {
		w.WriteHeader(http.StatusUnauthorized)
	} else if document == nil {
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"error_code":40403,"message":"Schema not found"}`)
	} else if err := json.NewEncoder(w).Encode(document); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

func (f *fakeRegistry) set(id uint32, s sr.Schema, delay time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	path := fmt.Sprint("/v6/schemas/ids/", id)
	f.documents[path] = s
	f.delays[path] = delay
}

func (f *fakeRegistry) failFor(d time.Duration, status int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.availableAt = time.Now().Add(d)
	f.outage = status
}

// refer stores a schema under a subject, and returns the reference to it.
func (f *fakeRegistry) refer(name string, s sr.Schema) sr.SchemaReference {
	f.documents["/v6/subjects/"+name+"/versions/1"] = sr.SubjectSchema{Schema: s}
	return sr.SchemaReference{Name: name, Subject: name, Version: 1}
}

func withID(id uint32, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, id), body...)
}

// decode returns the JSON of a value, or the error.
func (f *fakeRegistry) decode(id uint32, body []byte) string {
	f.Await(context.Background(), []uint32{id})
	text, err := f.NewDecoder(24 << 20).Decode(withID(id, body))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

func (f *fakeRegistry) expect(t *testing.T, id uint32, want string, wait time.Duration) {
	t.Helper()
	start := time.Now()
	if got := f.decode(id, []byte{2}); !strings.Contains(got, want) || time.Since(start) != wait {
		t.Errorf("got %q after %v, want %q after %v", got, time.Since(start), want, wait)
	}
}

var avroLong = sr.Schema{Schema: `{"type":"array","items":"long"}`}

func TestHangingSchemaDelaysOnlyItsFirstValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		f.set(1, sr.Schema{Schema: `"long"`}, time.Hour)
		f.set(2, sr.Schema{Schema: `"boolean"`}, 0)

		var waiting sync.WaitGroup
		for range 10 {
			waiting.Go(func() { f.expect(t, 1, "has not answered", MaxWait) })
		}
		synctest.Wait()
		f.expect(t, 2, "does not match", 0)
		waiting.Wait()

		for range 100 { // through several attempts
			f.expect(t, 1, "schema 1: ", 0)
			time.Sleep(time.Second)
		}

		f.set(1, sr.Schema{Schema: `"long"`}, 2*MaxWait)
		for range 45 {
			f.decode(1, nil)
			time.Sleep(time.Second)
		}
		if got := f.decode(1, []byte{2}); got != "1" || f.requests > 7 {
			t.Errorf("got %q after %d requests", got, f.requests)
		}
	})
}

func TestHangingSchemaDoesNotHideTheNextOfItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		f.set(1, avroLong, time.Hour)
		f.set(2, avroLong, time.Hour)
		f.set(3, sr.Schema{Schema: `"long"`}, time.Second)
		start := time.Now()
		f.Await(t.Context(), []uint32{1, 2, 1, 3})
		if _, err := f.NewDecoder(100).Decode(withID(3, []byte{2})); err != nil || time.Since(start) != MaxWait {
			t.Errorf("got %v after %v", err, time.Since(start))
		}
	})
}

func TestManyHangingSchemasDoNotDelayAnotherRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		var ids []uint32
		for id := range uint32(1000) {
			f.set(2+id, avroLong, time.Hour)
			ids = append(ids, 2+id)
		}
		for round := range uint32(200) {
			f.Await(t.Context(), ids)
			f.set(5000+round, enumYes, 0)
			f.expect(t, 5000+round, `"yes"`, 0)
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// stalledBody is the body of a response that never arrives.
type stalledBody struct {
	ctx     context.Context
	readers *atomic.Int32
}

func (b stalledBody) Read([]byte) (int, error) {
	b.readers.Add(1)
	defer b.readers.Add(-1)
	<-b.ctx.Done()
	return 0, b.ctx.Err()
}

type stalledRegistry struct{ readers atomic.Int32 }

func (s *stalledRegistry) RoundTrip(request *http.Request) (*http.Response, error) {
	body := io.NopCloser(stalledBody{ctx: request.Context(), readers: &s.readers})
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

func TestFewResponsesAreReadAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var registry stalledRegistry
		r, err := New(Options{URL: "http://registry", Now: time.Now, Transport: &registry})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()

		for round := range uint32(2) { // the second finds out whether the first has released its places
			for id := range uint32(100) {
				go r.Await(t.Context(), []uint32{100*round + id})
			}
			synctest.Wait()
			if n := registry.readers.Load(); n != maxOpenResponses {
				t.Errorf("%d responses are being read", n)
			}
			time.Sleep(2 * fetchTimeout)
		}
	})
}

func TestMissingSchemaIsAskedForOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		f.expect(t, 1, "404 Not Found: Schema not found", 0)
		f.set(1, enumYes, time.Millisecond)
		f.expect(t, 1, "404", 0)
		time.Sleep(time.Second)
		f.expect(t, 1, `"yes"`, time.Millisecond)
		f.expect(t, 1, `"yes"`, 0)
	})
}

var enumYes = sr.Schema{Schema: `{"type":"enum","name":"e","symbols":["no","yes"]}`}

func TestRequestWaitsThroughAShortOutage(t *testing.T) {
	for _, status := range []int{0, 408, 429, 500, 503} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeRegistry(t)
			f.set(1, enumYes, 0)
			f.failFor(4*time.Second, status)
			f.expect(t, 1, `"yes"`, 4200*time.Millisecond)
		})
	}
}

func TestLongOutageDelaysOnlyItsFirstValues(t *testing.T) {
	for status, reason := range map[int]string{0: "connection refused", 503: "503 Service Unavailable"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeRegistry(t)
			f.set(1, enumYes, 0)
			f.failFor(retryFor+200*time.Second, status)
			f.expect(t, 1, reason, retryFor)
			for n := range uint32(200) {
				f.expect(t, 1, reason, 0)
				f.expect(t, 2+n, reason, 0)
				time.Sleep(time.Second)
			}
			f.expect(t, 1, `"yes"`, 0)
			f.set(1000, enumYes, 0)
			f.failFor(time.Millisecond, status)
			f.expect(t, 1000, `"yes"`, 100*time.Millisecond)
		})
	}
}

func TestRequestWaitsAgainLongAfterAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		f.set(1, enumYes, time.Hour)
		f.expect(t, 1, "has not answered", MaxWait)
		f.set(1, enumYes, time.Millisecond)
		time.Sleep(fetchTimeout + rememberFor)
		f.expect(t, 1, `"yes"`, time.Millisecond)
	})
}

func TestCachesAreBounded(t *testing.T) {
	f := newFakeRegistry(t)
	f.set(1, sr.Schema{Schema: `"long"`}, 0)
	for id := range uint32(2 * maxFailures) {
		f.decode(1+id, nil)
	}
	if len(f.failures) > maxFailures || f.schemas[1] == nil {
		t.Errorf("%d failures and %d schemas are cached", len(f.failures), len(f.schemas))
	}
	for id := range uint32(5) {
		f.set(10_000+id, sr.Schema{Schema: `"long"` + strings.Repeat(" ", 900_000)}, 0)
		if got := f.decode(10_000+id, []byte{2}); got != "1" || f.memory > maxCacheMemory {
			t.Errorf("got %q, and the cache has %d bytes", got, f.memory)
		}
	}
}

func TestExpensiveSchemasAreRefused(t *testing.T) {
	f := newFakeRegistry(t)
	long := strings.Repeat("n", 1000)
	var chain sr.Schema
	for i := range maxReferences + 1 {
		chain = sr.Schema{Schema: `"long"`, References: []sr.SchemaReference{f.refer(fmt.Sprint("s", i), chain)}}
	}

	for i, c := range []struct {
		sr.Schema
		want string
	}{
		{sr.Schema{Schema: strings.Repeat(" ", maxSchemaBytes) + `"long"`}, "more than 1048576 bytes"},
		{sr.Schema{Schema: strings.Repeat(" ", 3*maxSchemaBytes)}, "too large"},
		{chain, "more than 100 schemas"},
		{sr.Schema{Schema: `{"type":"fixed","size":1,"name":"f","namespace":"` + long + `"}`}, "a name has more"},
		{sr.Schema{Schema: strings.Repeat("[", 1000) + strings.Repeat("]", 1000)}, "too many levels"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: "message " + long + " {}"}, "a name has more"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: strings.Repeat("message m {", 999) + strings.Repeat("}", 999)},
			"32 levels"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: "option (x)" + strings.Repeat(" ./**/a", 99) + "=1;"}, "32 levels"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: "option (x)=" + strings.Repeat("{a:'}' b", 99)}, "32 levels"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: strings.Repeat(";", 1+maxTokens)}, "tokens"},
		{sr.Schema{Type: sr.TypeProtobuf, Schema: `import "/etc/passwd"; message m { optional root a = 1; }`},
			"unknown type root"},
	} {
		f.set(uint32(1+i), c.Schema, 0)
		if got := f.decode(uint32(1+i), []byte{0}); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %.200q, want %q", i, got, c.want)
		}
	}
}

func TestBudgetCountsTheWorkOnValuesThatFail(t *testing.T) {
	f := newFakeRegistry(t)
	f.set(1, sr.Schema{Schema: `{"type":"array","items":"null"}`}, 0)
	f.set(2, avroLong, 0)
	f.Await(t.Context(), []uint32{1, 2})
	d := f.NewDecoder(1 << 20)
	endless := withID(1, binary.AppendVarint(nil, 1<<60))
	for n := range 20 {
		_, err := d.Decode(withID(2, []byte{0}))
		if hasBudget := n < 16; (err == nil) != hasBudget {
			t.Fatalf("after %d endless arrays: %v", n, err)
		}
		if _, err := d.Decode(endless); err == nil || d.Memory() > 2*baseDecodedBytes {
			t.Fatalf("an endless array gave %v, and took %d bytes", err, d.Memory())
		}
	}
}

func TestUndecodedValuesAreReportedForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		f.Record("a", Counts{Decoded: 5, Undecoded: 1}, errInvalid)
		f.Record("b", Counts{Decoded: 1}, nil)
		time.Sleep(50 * time.Minute)
		f.Record("a", Counts{Undecoded: 2}, errTooDeep)
		time.Sleep(50 * time.Minute)
		if u := f.Undecoded(); len(u) != 1 || u[0].Values != 3 || u[0].Reason != errTooDeep.Error() {
			t.Errorf("reported %+v", u)
		}
		time.Sleep(11 * time.Minute)
		if len(f.Undecoded()) > 0 || f.Counts() != (Counts{Decoded: 6, Undecoded: 3}) {
			t.Errorf("reported %+v and %+v", f.Undecoded(), f.Counts())
		}
	})
}

func TestRequestGetsAnyNumberOfNewSchemas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeRegistry(t)
		var ids []uint32
		for id := range uint32(100) {
			f.set(1+id, avroLong, time.Millisecond)
			ids = append(ids, 1+id)
		}
		if f.Await(t.Context(), ids); len(f.schemas) != len(ids) {
			t.Errorf("%d schemas are cached", len(f.schemas))
		}
	})
}
