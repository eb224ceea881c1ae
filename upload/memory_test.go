package upload

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/stages/record"
	"queen/upload/s3client"
)

const mib = 1 << 20

// With a slow store, the encoder runs ahead until the stage blocks. The chunks and the part buffers
// of the upload manager must then fill most of the stage's memory limit, but never exceed it.
func TestLiveHeapStaysWithinBound(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct {
		part, size int64 // MiB
		parts      int
		backlog    bool
	}{
		{part: 5, parts: 3, size: 31}, {part: 16, parts: 3, size: 66}, {part: 16, parts: 3, size: 66, backlog: true},
		{part: 5, parts: 10, size: 66},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newJoinedStage(StageOptions{
				Client: newDiscardingClient(t), Tenant: testTenant, PartSize: c.part * mib, Threshold: 64 * mib,
				PartsInMemory: c.parts, Describe: describe,
			})
			job := testJob()
			job.Backlog = c.backlog

			peak := peakLiveHeap(t, func() error {
				for i := range c.size {
					in := stages.Chunk{Job: job, Data: make([]byte, mib), EndOfJob: i == c.size-1}
					if err := s.Do(t.Context(), in, func(*stages.Uploaded) error { return nil }); err != nil {
						return err
					}
				}
				return nil
			})
			if bound := Memory(c.part*mib, c.parts); peak > bound+connectionBytes || peak < bound-MinPart {
				t.Errorf("%+v: %d KiB were live, the bound is %d", c, peak>>10, bound>>10)
			}
		})
	}
}

func TestLiveHeapOfSidecarStaysWithinBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSidecar(StageOptions{Client: newDiscardingClient(t)}, "k", "text/plain")
		line := make([]byte, 1024)
		peak := peakLiveHeap(t, func() error {
			for range 4 * MinPart / len(line) {
				if err := s.Write(t.Context(), line); err != nil {
					return err
				}
			}
			return s.Finish(t.Context())
		})
		if peak > SidecarMemory+connectionBytes {
			t.Errorf("%d KiB were live, the bound is %d", peak>>10, SidecarMemory>>10)
		}
	})
}

// connectionBytes allows for the buffers at both ends of the connections. Memory and SidecarMemory
// do not include these buffers.
const connectionBytes = 2 * mib

// peakLiveHeap runs upload and returns the peak growth of the live heap. It samples once per second
// of simulated time, when all goroutines are blocked.
func peakLiveHeap(t *testing.T, upload func() error) int64 {
	liveHeap := func() int64 {
		synctest.Wait()
		runtime.GC()
		runtime.GC() // the second collection empties every sync.Pool
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}

	before := liveHeap()
	done := make(chan error, 1)
	go func() { done <- upload() }()
	var peak int64
	for len(done) == 0 {
		peak = max(peak, liveHeap()-before)
		time.Sleep(time.Second)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return peak
}

// discardingStore accepts every write after a second, and keeps no bytes that would count towards
// the live heap.
type discardingStore chan net.Conn

func (s discardingStore) Accept() (net.Conn, error) {
	conn, ok := <-s
	if !ok {
		return nil, net.ErrClosed
	}
	return conn, nil
}

func (s discardingStore) Close() error {
	close(s)
	return nil
}

func (discardingStore) Addr() net.Addr { return &net.TCPAddr{} }

func (discardingStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	time.Sleep(time.Second)
	w.Header().Set("ETag", "tag")
	if r.Method == http.MethodPost { // answers both the creation and the completion of an upload
		fmt.Fprint(w, "<Result><UploadId>1</UploadId><ETag>tag</ETag></Result>")
	}
}

func newDiscardingClient(t *testing.T) *s3client.Client {
	store := make(discardingStore)
	server := &http.Server{Handler: store}
	go func() { _ = server.Serve(store) }()
	t.Cleanup(func() { server.Close() })
	return newTestBucket(t, fakes3.Options{}, func(o *s3client.Options) {
		o.Dial = func(context.Context, string, string) (net.Conn, error) {
			clientEnd, serverEnd := net.Pipe()
			store <- serverEnd
			return clientEnd, nil
		}
	}).Client
}

// Parts have the configured size, except for the last. A single PUT carries at most one and a half
// times that size.
func TestPartsHaveConfiguredSize(t *testing.T) {
	for _, c := range []struct {
		part, threshold int64 // MiB
		size            int
		want            string
	}{
		{5, 64, 7 * mib, "put 7340032"},
		{5, 64, 7*mib + 1, "5242880 2097153"},
		{5, 64, 10 * mib, "5242880 5242880"},
		{8, 9, 9*mib + 1, "8388608 1048577"},
		{8, 5, 6 * mib, "6291456"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			s := newJoinedStage(StageOptions{
				Client: b.Client, Tenant: testTenant, PartSize: c.part * mib, Threshold: c.threshold * mib,
				Describe: describe,
			})

			data := fakes3.Pattern(c.size)
			if _, err := uploadWindow(t.Context(), s, testJob(), data); err != nil {
				t.Fatal(err)
			}

			reqs := b.s3.Requests()
			fakes3.Transcript(reqs) // sorts the parts
			var got []string
			for _, r := range reqs {
				switch {
				case r.Op == "multipart_part":
					got = append(got, fmt.Sprint(r.Bytes))
				case r.Op == "put" && r.Key == testDataKey:
					got = append(got, fmt.Sprint("put ", r.Bytes))
				}
			}

			if strings.Join(got, " ") != c.want {
				t.Errorf("%d bytes in parts of %d MiB, threshold %d: %s", c.size, c.part, c.threshold, got)
			}
			if object, _ := b.s3.Object(testDataKey); !bytes.Equal(object, data) {
				t.Errorf("the object has %d bytes of %d", len(object), len(data))
			}
		})
	}
}

// An invalid part size fails the window before anything is sent, and the error gives the allowed
// range.
func TestInvalidPartSizeIsRejected(t *testing.T) {
	for _, part := range []int64{1, 4 * mib, 5*mib + 1, 17 * mib, -1} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			s := newJoinedStage(StageOptions{
				Client: b.Client, Tenant: testTenant, PartSize: part, Threshold: 5 * mib, Describe: describe,
			})
			if _, err := uploadWindow(t.Context(), s, testJob(), fakes3.Pattern(7*mib)); err == nil ||
				!strings.Contains(err.Error(), "from 5242880 to 16777216") {
				t.Errorf("parts of %d bytes: %v", part, err)
			}
			if n := len(b.s3.Requests()); n != 0 {
				t.Errorf("parts of %d bytes: %d requests", part, n)
			}
		})
	}
}

// The MD5 of a single PUT is correct, whether it was computed as the chunks arrived ("ahead") or
// just before the PUT. It is computed ahead unless the previous object was a multipart upload.
func TestMD5IsComputedSpeculatively(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := newJoinedStage(StageOptions{
			Client: b.Client, Tenant: testTenant, PartSize: 5 * mib, Threshold: 5 * mib, Describe: describe,
		})

		for i, c := range []struct {
			size  int
			ahead bool
		}{{3 * mib, true}, {7 * mib, true}, {8 * mib, false}, {4 * mib, false}, {2 * mib, true}} {
			job, data := testJob(), fakes3.Pattern(c.size)
			var pool stages.ChunkPool
			for n, d := range chunked(data, stages.ChunkBytes) {
				in := newChunk(&pool, job, d)
				if n == 0 {
					if err := s.Do(t.Context(), in, nil); err != nil {
						t.Fatal(err)
					}
					if (s.send.window.obj.md5 != nil) != c.ahead {
						t.Errorf("object %d: speculative MD5 = %v", i, !c.ahead)
					}
					continue
				}
				in.EndOfJob = (n+1)*stages.ChunkBytes == c.size
				if err := s.Do(t.Context(), in, func(*stages.Uploaded) error { return nil }); err != nil {
					t.Fatal(err)
				}
			}

			if c.size > 5*mib {
				continue
			}
			sum := md5.Sum(data)
			reqs := b.s3.Requests()
			if r := reqs[len(reqs)-2]; r.Op != "put" || r.Key != testDataKey ||
				r.Header.Get("Content-Md5") != base64.StdEncoding.EncodeToString(sum[:]) {
				t.Errorf("object %d: %s %s with Content-MD5 %s", i, r.Op, r.Key, r.Header.Get("Content-Md5"))
			}
		}
	})
}

// The manifest is written in pieces, so a long list of lost records needs no large buffer.
func TestLostRangesAreStreamed(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		job := testJob()
		for i := range 150_000 {
			job.Listing.Lost = append(job.Listing.Lost, record.Range{
				Partition: fmt.Sprint("partition ", i), From: int64(i), To: int64(2 * i),
			})
		}

		s := newTestStage(b, 5*mib, nil)
		first, second := stages.Chunk{Job: job, Data: []byte("a")},
			stages.Chunk{Job: job, Data: []byte("b"), EndOfJob: true}
		if err := s.Do(t.Context(), first, nil); err != nil {
			t.Fatal(err)
		}
		writer := s.send.window.manifestWriter
		if err := s.Do(t.Context(), second, func(*stages.Uploaded) error { return nil }); err != nil {
			t.Fatal(err)
		}

		text, _ := b.s3.Object(testManifestKey)
		m, err := parseCanonical(text)
		if err != nil || len(m.Lost) != len(job.Listing.Lost) || m.Lost[7] != (LostRange{"partition 7", 7, 14}) {
			t.Fatalf("a manifest of %d bytes: %v", len(text), err)
		}
		if n := cap(writer.buf); n > 64<<10 {
			t.Errorf("scratch buffer grew to %d bytes", n)
		}
	})
}
