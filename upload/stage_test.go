package upload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// The transcripts in testdata/stage list every request of a window in order of arrival. Concurrent
// parts are sorted by number. DATA and MANIFEST stand for the two keys, which
// TestKeysMatchSpecification checks. Commands:
//
//	upload bytes=<n> threshold=<n> [redo] [lost] [script=<name>]
func TestTranscripts(t *testing.T) {
	datadriven.RunTest(t, "testdata/stage", func(t *testing.T, d *datadriven.TestData) string {
		var out strings.Builder
		synctest.Test(t, func(t *testing.T) {
			var size, threshold int
			var script string
			d.ScanArgs(t, "bytes", &size)
			d.ScanArgs(t, "threshold", &threshold)
			if d.HasArg("script") {
				d.ScanArgs(t, "script", &script)
			}

			b := newTestBucket(t, fakes3.Options{}, nil)
			b.s3.Script(scripts(script)...)
			job := testJob()
			job.Redo = d.HasArg("redo")
			if d.HasArg("lost") {
				job.Listing.Lost = []record.Range{{Partition: `p"1`, From: 0, To: 59}}
			}

			var mu sync.Mutex
			s := newJoinedStage(StageOptions{
				Client: b.Client, Sink: "default", Tenant: testTenant, Threshold: int64(threshold), Describe: describe,
				Hook: func(point string) {
					mu.Lock()
					defer mu.Unlock()
					fmt.Fprintf(&out, "point %s after request %d\n", point, len(b.s3.Requests()))
				},
			})

			start := time.Now()
			up, err := uploadWindow(t.Context(), s, job, fakes3.Pattern(size))
			s.Close()

			out.WriteString(fakes3.Transcript(b.s3.Requests(), "Content-Type", "Content-Md5"))
			fmt.Fprintf(&out, "after %v: ", time.Since(start))
			if err != nil {
				fmt.Fprintf(&out, "error: %v\n", err)
			} else {
				fmt.Fprintf(&out, "records=%d bytes=%d lost=%d manifest=%s\n",
					up.Records, up.Bytes, up.Lost.Ranges, up.Manifest)
			}

			text, _ := b.s3.Object(testManifestKey)
			fmt.Fprintf(&out, "manifest %s\nopen uploads %d\n", text, b.s3.OpenUploads())
			if data, ok := b.s3.Object(testDataKey); err == nil && (!ok || !bytes.Equal(data, fakes3.Pattern(size))) {
				t.Errorf("the object has %d bytes of %d", len(data), size)
			}
		})
		return strings.NewReplacer(testDataKey, "DATA", testManifestKey, "MANIFEST").Replace(out.String())
	})
}

// slowParts delays the response to part 1 by seconds[0], to part 2 by seconds[1], and so on.
func slowParts(seconds ...int) []fakes3.Rule {
	var out []fakes3.Rule
	for i, d := range seconds {
		out = append(out, fakes3.Rule{Op: "multipart_part", Part: i + 1, Delay: time.Duration(d) * time.Second})
	}
	return out
}

// scripts returns the fake store's rules for a transcript's script=<name>. Each part completes at a
// different time, so that the transcript is always the same.
func scripts(name string) []fakes3.Rule {
	switch name {
	case "":
		return nil
	case "one-by-one":
		return slowParts(1, 3, 5)
	case "late-first-part":
		return slowParts(5, 1, 2)
	case "part-rejected":
		denied := fakes3.Rule{
			Op: "multipart_part", Part: 2, Delay: time.Second, Status: 403, Code: "AccessDenied", Body: "Access Denied",
		}
		return append([]fakes3.Rule{denied}, slowParts(2, 3, 4)...)
	case "put-busy":
		return []fakes3.Rule{{Op: "put", Times: 2, Status: 503, Code: "SlowDown", Body: "slow down"}}
	case "manifest-rejected":
		return []fakes3.Rule{
			{Op: "put", Key: "0000000001.json", Status: 403, Code: "AccessDenied", Body: "Access Denied"},
		}
	}
	panic("no script " + name)
}

// A request to complete an upload is retried if it returns 200 with an error document. If the retry
// finds that the upload is gone, the upload counts as complete only if the object is stored.
func TestCompletionWithErrorBodyIsRetried(t *testing.T) {
	const broken = `<?xml version="1.0" encoding="UTF-8"?>` +
		"\n<Error><Code>InternalError</Code><Message>We encountered an internal error.</Message></Error>"
	for _, c := range []struct {
		name    string
		rules   []fakes3.Rule
		wantErr string // "" = the window is uploaded
		request string
	}{
		{"twice, then it works", []fakes3.Rule{{Op: "multipart_complete", Times: 2, Status: 200, Body: broken}}, "",
			"multipart_complete multipart_complete multipart_complete put"},
		{"applied despite the error", []fakes3.Rule{
			{Op: "multipart_complete", Times: 1, Status: 200, Body: broken, Apply: true},
		}, "",
			"multipart_complete multipart_complete head put"},
		{"the response was lost", []fakes3.Rule{
			{Op: "multipart_complete", Times: 1, Disconnect: fakes3.BeforeResponse},
		}, "",
			"multipart_complete multipart_complete head put"},
		{"response without an ETag", []fakes3.Rule{
			{Op: "multipart_complete", Times: 1, Status: 200, Body: "<CompleteMultipartUploadResult/>"},
		}, "",
			"multipart_complete multipart_complete put"},
		{"truncated response", []fakes3.Rule{{Op: "multipart_complete", Times: 1, Disconnect: fakes3.MidResponse}}, "",
			"multipart_complete multipart_complete head put"},
		{"gone at once", []fakes3.Rule{{Op: "multipart_complete", Status: 404, Code: "NoSuchUpload"}},
			"404 NoSuchUpload",
			"multipart_complete multipart_abort"},
		{"gone, and no object", []fakes3.Rule{{Op: "multipart_complete", Times: 1, Status: 500},
			{Op: "multipart_complete", Status: 404, Code: "NoSuchUpload"}}, "the object is incomplete",
			"multipart_complete multipart_complete head get multipart_abort"},
		{"never", []fakes3.Rule{{Op: "multipart_complete", Status: 200, Body: broken}}, "InternalError",
			strings.Repeat("multipart_complete ", 6) + "multipart_abort"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Script(c.rules...)
				data := fakes3.Pattern(twoParts)

				_, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(), data)
				_, manifest := b.s3.Object(testManifestKey)
				if c.wantErr != "" {
					if err == nil || !strings.Contains(err.Error(), c.wantErr) || manifest {
						t.Errorf("got %v, manifest %v", err, manifest)
					}
				} else if got, _ := b.s3.Object(testDataKey); err != nil || !bytes.Equal(got, data) || !manifest {
					t.Errorf("got %v, %d bytes, manifest %v", err, len(got), manifest)
				}

				const before = "multipart_create multipart_part multipart_part "
				if got := strings.TrimPrefix(ops(b.s3.Requests()), before); got != c.request {
					t.Errorf("requests: %s", got)
				}
			})
		})
	}
}

// A cancelled upload is aborted even though its context has ended. Other uploads to the same key
// are not touched.
func TestAbortOutlivesTheCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		foreign, err := b.CreateMultipart(t.Context(), testDataKey, "application/zstd")
		if err != nil {
			t.Fatal(err)
		}

		b.s3.Script(fakes3.Rule{Op: "multipart_part", Hold: make(chan struct{})})
		ctx, cancel := context.WithCancelCause(t.Context())
		cause := errors.New("fenced")
		time.AfterFunc(time.Second, func() { cancel(cause) })
		_, err = uploadWindow(ctx, newTestStage(b, 5<<20, nil), testJob(), fakes3.Pattern(6*MinPart))
		if !errors.Is(err, cause) {
			t.Errorf("got %v", err)
		}

		reqs := b.s3.Requests()
		last := reqs[len(reqs)-1]
		if last.Op != "multipart_abort" || last.Status != 204 || last.Query.Get("uploadId") == foreign {
			t.Errorf("requests: %s", fakes3.Transcript(reqs))
		}
		if b.s3.OpenUploads() != 1 {
			t.Errorf("%d open uploads, want the foreign one", b.s3.OpenUploads())
		}
	})
}

// If a pipeline is cancelled between two chunks, it does not call the stage again. So Close has to
// abort the upload.
func TestCloseAbortsUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := newTestStage(b, 5<<20, nil)
		ctx, cancel := context.WithCancel(t.Context())
		job := testJob()
		for _, c := range chunked(fakes3.Pattern(threeParts), 1<<20) {
			if err := s.Do(ctx, stages.Chunk{Job: job, Data: c}, nil); err != nil {
				t.Fatal(err)
			}
		}

		cancel()
		s.Close()
		s.Close()
		if b.s3.OpenUploads() != 0 {
			t.Errorf("%d open uploads: %s", b.s3.OpenUploads(), fakes3.Transcript(b.s3.Requests()))
		}
		if err := s.Drain(ctx, nil); err != nil {
			t.Errorf("Drain after Close: %v", err)
		}
	})
}

func TestDrainRejectsPartialWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := newTestStage(b, 5<<20, nil)
		if err := s.Do(t.Context(), stages.Chunk{Job: testJob(), Data: []byte("x")}, nil); err != nil {
			t.Fatal(err)
		}
		if err := s.Drain(t.Context(), nil); err == nil {
			t.Error("Drain accepted a partial window")
		}
		if n := len(b.s3.Requests()); n != 0 {
			t.Errorf("%d requests", n)
		}
	})
}

// A window that an earlier process uploaded is passed on without a request.
func TestFinishedJobSendsNoRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		job := testJob()
		job.Finished = &stages.Uploaded{Manifest: testManifestKey, Records: 3, Bytes: 207}
		var got *stages.Uploaded
		err := newTestStage(b, 5<<20, nil).Do(t.Context(), stages.Chunk{Job: job, EndOfJob: true},
			func(u *stages.Uploaded) error { got = u; return nil })
		if err != nil || got == nil || got.Job != job || got.Records != 3 || got.Bytes != 207 ||
			len(b.s3.Requests()) != 0 {
			t.Errorf("%+v, %v, %d requests", got, err, len(b.s3.Requests()))
		}
	})
}

// The same job puts the same bytes under the same keys, whatever the threshold and however often it
// runs.
func TestRedoIsIdentical(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		data := fakes3.Pattern(twoParts)
		var first []byte
		for i, threshold := range []int64{64 << 20, 5 << 20, twoParts} {
			if _, err := uploadWindow(t.Context(), newTestStage(b, threshold, nil), testJob(), data); err != nil {
				t.Fatal(err)
			}

			manifest, _ := b.s3.Object(testManifestKey)
			if i == 0 {
				first = manifest
			}
			object, _ := b.s3.Object(testDataKey)
			if !bytes.Equal(object, data) || !bytes.Equal(manifest, first) || len(b.s3.Keys()) != 2 {
				t.Errorf("threshold %d: %q\n%s", threshold, b.s3.Keys(), manifest)
			}
		}
	})
}

// If the previous owner has finished a window meanwhile, the new owner's redo sends nothing and
// uses the existing manifest. This holds for a single PUT and for a multipart upload.
func TestRedoFindsAFinishedUpload(t *testing.T) {
	for _, threshold := range []int64{64 << 20, 5 << 20} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			data := fakes3.Pattern(twoParts)
			if _, err := uploadWindow(t.Context(), newTestStage(b, threshold, nil), testJob(), data); err != nil {
				t.Fatal(err)
			}

			n := len(b.s3.Requests())
			job := testJob()
			job.Redo = true
			points := 0
			up, err := uploadWindow(t.Context(), newTestStage(b, threshold, func(string) { points++ }), job, data)
			if err != nil || up.Records != 3 || up.Bytes != twoParts || up.Job != job || points != 0 {
				t.Errorf("%+v, %v, %d points", up, err, points)
			}
			if got := ops(b.s3.Requests()[n:]); got != "get" {
				t.Errorf("requests: %s", got)
			}
		})
	}
}

// An upload counts as finished only if its manifest matches the intent.
func TestFindUploadedRequiresMatchingManifest(t *testing.T) {
	id := Identity{Sink: "default", Tenant: testTenant, Queue: "orders"}
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		find := func(id Identity, in sinkapi.Intent) (bool, error) {
			_, found, err := FindUploaded(t.Context(), b.Client, id, in)
			return found, err
		}

		if found, err := find(id, testIntent()); found || err != nil {
			t.Errorf("empty bucket: %v %v", found, err)
		}

		job := testJob()
		job.Listing.Lost = []record.Range{{Partition: "p", From: 1, To: 2}}
		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), job, fakes3.Pattern(1000)); err != nil {
			t.Fatal(err)
		}
		up, found, err := FindUploaded(t.Context(), b.Client, id, testIntent())
		if err != nil || !found || up.Manifest != testManifestKey || up.Records != 3 || up.Bytes != 1000 ||
			up.Lost.Ranges != 1 || up.Lost.Examples[0] != job.Listing.Lost[0] {
			t.Fatalf("%+v %v %v", up, found, err)
		}

		for name, change := range map[string]func(id *Identity, in *sinkapi.Intent){
			"sink":  func(id *Identity, _ *sinkapi.Intent) { id.Sink = "other" },
			"start": func(_ *Identity, in *sinkapi.Intent) { in.Start-- },
			"end":   func(_ *Identity, in *sinkapi.Intent) { in.End++ },
			"format": func(_ *Identity, in *sinkapi.Intent) {
				in.Format = "parquet"
			},
			"codec":  func(_ *Identity, in *sinkapi.Intent) { in.Compression = "gzip" },
			"layout": func(_ *Identity, in *sinkapi.Intent) { in.Layout = "x" },
			"writer": func(_ *Identity, in *sinkapi.Intent) { in.Writer = "x" },
			"at":     func(_ *Identity, in *sinkapi.Intent) { in.At = "2026-10-03T06:37:44.741001Z" },
			"k":      func(_ *Identity, in *sinkapi.Intent) { in.K = 2 },
			"queue": func(id *Identity, _ *sinkapi.Intent) {
				id.Queue = "q"
			},
			"tenant": func(id *Identity, _ *sinkapi.Intent) { id.Tenant = record.TenantID{1} },
		} {
			other, in := id, testIntent()
			change(&other, &in)
			// Store the original manifest under the key that will be looked up.
			text, _ := b.s3.Object(testManifestKey)
			b.s3.Put(ManifestKey(in.Prefix, other.Tenant, other.Queue, in.K), text)
			if found, err := find(other, in); found || err != nil {
				t.Errorf("another %s: %v %v", name, found, err)
			}
		}

		text, _ := b.s3.Object(testManifestKey)
		b.s3.Put(testManifestKey, append(text[:len(text):len(text)], '\n'))
		if found, err := find(id, testIntent()); found || err != nil {
			t.Errorf("non-canonical manifest: %v %v", found, err)
		}
	})
}

// AccessDenied for a missing manifest counts as not found. Any other failure is an error.
func TestAccessDeniedCountsAsNotFound(t *testing.T) {
	id := Identity{Sink: "default", Tenant: testTenant, Queue: "orders"}
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "get", Times: 1, Status: 403, Code: "AccessDenied"},
			fakes3.Rule{Op: "get", Skip: 0, Times: 1, Status: 403, Code: "InvalidAccessKeyId"},
			fakes3.Rule{Op: "get", Status: 503})

		if _, found, err := FindUploaded(t.Context(), b.Client, id, testIntent()); found || err != nil {
			t.Errorf("AccessDenied: %v %v", found, err)
		}
		if _, found, err := FindUploaded(t.Context(), b.Client, id, testIntent()); found || err == nil {
			t.Errorf("InvalidAccessKeyId: %v %v", found, err)
		}
		var e *s3client.Error
		if _, found, err := FindUploaded(t.Context(), b.Client, id, testIntent()); found || !errors.As(err, &e) ||
			!e.Retryable {
			t.Errorf("503: %v %v", found, err)
		}
	})
}

// An existing manifest is a conflict if the manifest and the intent describe different windows. A
// manifest with the same sink and bounds as the intent comes from an earlier attempt, and is not a
// conflict.
func TestConflictingManifestIsDetected(t *testing.T) {
	id := Identity{Sink: "default", Tenant: testTenant, Queue: "orders"}
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		in := testIntent()
		find := func(id Identity, own *sinkapi.Intent) (bool, error) {
			conflict, err := Lake{Client: b.Client, Identity: id, Prefix: in.Prefix}.Conflict(t.Context(), in.K, own)
			other := conflict != ""
			return other, err
		}

		if other, err := find(id, nil); other || err != nil {
			t.Errorf("empty bucket: %v %v", other, err)
		}
		if _, err := uploadWindow(t.Context(), newTestStage(b, 5<<20, nil), testJob(),
			fakes3.Pattern(1000)); err != nil {
			t.Fatal(err)
		}

		written, ended, started := in, in, in
		written.At, written.Writer, written.Compression = "later", "another", "gzip"
		ended.End++
		started.Start--
		for _, c := range []struct {
			name string
			id   Identity
			own  *sinkapi.Intent
			want bool
		}{
			{"no intent", id, nil, true}, {"own", id, &in, false}, {"own, different format", id, &written, false},
			{"end", id, &ended, true},
			{"start", id, &started, true}, {"sink", Identity{"other", id.Tenant, id.Queue}, &written, true},
			{"own, corrected name", Identity{"other", id.Tenant, id.Queue}, &in, false},
		} {
			if other, err := find(c.id, c.own); other != c.want || err != nil {
				t.Errorf("%s: %v %v", c.name, other, err)
			}
		}

		b.s3.Script(fakes3.Rule{Op: "get", Times: 1, Status: 403, Code: "AccessDenied"},
			fakes3.Rule{Op: "get", Times: 1, Status: 403},
			fakes3.Rule{Op: "get", Times: 1, Status: 404, Code: "NoSuchBucket"},
			fakes3.Rule{Op: "get", Times: 6, Status: 500})
		if other, err := find(id, nil); other || err != nil {
			t.Errorf("AccessDenied: %v %v", other, err)
		}
		for _, what := range []string{"403 without a code", "NoSuchBucket", "500"} {
			if other, err := find(id, nil); other || err == nil {
				t.Errorf("%s: %v %v", what, other, err)
			}
		}

		b.s3.Put(testManifestKey, []byte("{}"))
		if other, err := find(id, &in); !other || err != nil {
			t.Errorf("unreadable: %v %v", other, err)
		}
	})
}
