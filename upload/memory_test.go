package upload

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
)

const mib = 1 << 20

// With a slow store, the encoder runs ahead as far as it may. Then the stage holds exactly as much
// as Memory says, and never more.
func TestPeakMemoryMatchesBound(t *testing.T) {
	for _, c := range []struct{ part, threshold, size, want int64 }{ // MiB
		{16, 64, 66, 49}, {16, 5, 66, 48}, {5, 64, 26, 16}, {5, 5, 26, 15}, {5, 12, 26, 15}, {8, 20, 33, 24},
		{5, 64, 15, 16},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Script(fakes3.Rule{Op: "multipart_part", Delay: 50 * time.Second},
					fakes3.Rule{Op: "put", Delay: 50 * time.Second})
				s := NewStage(StageOptions{
					Client: b.Client, Tenant: testTenant, PartSize: c.part * mib, Threshold: c.threshold * mib,
					Describe: describe,
				})
				var pool stages.ChunkPool
				job := testJob()
				data := fakes3.Pattern(int(c.size * mib))
				peak := int64(0)
				for i, d := range chunked(data, stages.ChunkBytes) {
					in := newChunk(&pool, job, d)
					in.EndOfJob = int64(i) == c.size-1
					peak = max(peak, pool.InUse())
					if err := s.Do(t.Context(), in, func(*stages.Uploaded) error { return nil }); err != nil {
						t.Fatal(err)
					}
				}
				mustBeReleased(&pool)
				bound := Memory(c.part*mib, c.threshold*mib)
				if bound != c.want*mib || peak > bound || c.size*mib >= bound && peak != bound {
					t.Errorf("%d MiB were held, the bound is %d, want %d", peak/mib, bound/mib, c.want)
				}
				if got, _ := b.s3.Object(testDataKey); !bytes.Equal(got, data) {
					t.Errorf("the object has %d bytes of %d", len(got), len(data))
				}
			})
		})
	}
}

// Parts have the configured size, except for the last. A single PUT carries at most three times
// that size.
func TestPartsHaveConfiguredSize(t *testing.T) {
	for _, c := range []struct {
		part, threshold int64 // MiB
		size            int
		want            string
	}{
		{5, 64, 15 * mib, "put 15728640"},
		{5, 64, 15*mib + 1, "5242880 5242880 5242880 1"},
		{8, 9, 9*mib + 1, "8388608 1048577"},
		{8, 5, 6 * mib, "6291456"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			s := NewStage(StageOptions{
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
			s := NewStage(StageOptions{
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

// Parts are hashed while they fill, so that nothing is left to hash after the last byte, and no
// byte of the first part is hashed twice.
func TestPartsAreHashedIncrementally(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		o := newObjectWriter(StageOptions{Client: b.Client, Hook: func(string) {}},
			objectLimits{partSize: 5 * mib, putLimit: 5 * mib, memory: 15 * mib},
			"k", "text/plain", true, func(context.Context) error { return nil })
		var pool stages.ChunkPool
		for i, d := range chunked(fakes3.Pattern(13*mib), stages.ChunkBytes) {
			if err := o.write(t.Context(), newChunk(&pool, nil, d)); err != nil {
				t.Fatal(err)
			}
			for _, s := range o.pending {
				if s.first && s.sha != nil || !s.first && o.upload != nil && s.hashed != len(s.chunks) {
					t.Errorf("chunk %d: part has %d chunks, first=%v, hashed=%d",
						i, len(s.chunks), s.first, s.hashed)
				}
			}
		}
		o.abort(t.Context())
		mustBeReleased(&pool)
	})
}

// The MD5 of a single PUT is correct whether it was computed ahead or not. After an object in parts
// it is not computed ahead.
func TestMD5IsComputedSpeculatively(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := NewStage(StageOptions{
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
					if (s.window.obj.md5 != nil) != c.ahead {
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

// The manifest is written in pieces, however many records were lost.
func TestLostRangesAreStreamed(t *testing.T) {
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
		writer := s.window.manifestWriter
		if err := s.Do(t.Context(), second, func(*stages.Uploaded) error { return nil }); err != nil {
			t.Fatal(err)
		}
		text, _ := b.s3.Object(testManifestKey)
		m, err := ParseManifest(text)
		if err != nil || len(m.Lost) != len(job.Listing.Lost) || m.Lost[7] != (LostRange{"partition 7", 7, 14}) {
			t.Fatalf("a manifest of %d bytes: %v", len(text), err)
		}
		if n := cap(writer.buf); n > 64<<10 {
			t.Errorf("scratch buffer grew to %d bytes", n)
		}
	})
}
