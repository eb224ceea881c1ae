package bench

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"queen/internal/base/retry"
	"queen/internal/s3server"
)

// The latency and bandwidth of the distant store, which simulates a cloud bucket.
const (
	DistantLatency   = 50 * time.Millisecond // per request
	distantBandwidth = 50e6                  // bytes per second on each connection
)

// StoreBucket is the name of the bucket in a simulated store.
const StoreBucket = "bench"

// FakeStore is an S3 server that accepts every upload, checks nothing and discards the data.
type FakeStore struct {
	latency   time.Duration // per request
	bandwidth float64       // bytes per second on each connection; 0 is unlimited

	// metadata, if set, keeps the objects under _queen/, from which a sink builds its Iceberg
	// tables.
	metadata *s3server.Dir
}

// newDistantStore returns a store that is as slow as a cloud bucket.
func newDistantStore() *FakeStore {
	return &FakeStore{latency: DistantLatency, bandwidth: distantBandwidth}
}

// StoreSettings returns the settings that select the simulated store at url.
func StoreSettings(url string) Settings {
	return Settings{
		"QUEEN_S3_ENDPOINT":   url,
		"QUEEN_S3_REGION":     "us-east-1",
		"QUEEN_S3_BUCKET":     StoreBucket,
		"QUEEN_S3_PATH_STYLE": "true",
		"QUEEN_S3_ACCESS_KEY": "bench",
		"QUEEN_S3_SECRET_KEY": "bench-secret",
	}
}

func (s *FakeStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/"+StoreBucket+"/")
	if s.metadata != nil && (strings.Contains(key, "/_queen/") || s3server.Operation(r) == "list") {
		time.Sleep(s.latency)
		if err := s3server.Serve(w, r, s.metadata, key); err != nil {
			s3server.WriteError(w, r, err)
		}
		return
	}

	if err := s.receive(r); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	query := r.URL.Query()
	switch {
	case r.Method == http.MethodPut:
		w.Header().Set("ETag", `"0"`)
	case r.Method == http.MethodPost && query.Has("uploads"):
		fmt.Fprint(w, `<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>`)
	case r.Method == http.MethodPost:
		fmt.Fprint(w, `<CompleteMultipartUploadResult><ETag>"0-1"</ETag></CompleteMultipartUploadResult>`)
	case r.Method == http.MethodDelete:
		w.WriteHeader(http.StatusNoContent)
	case query.Has("list-type"):
		fmt.Fprint(w, `<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>`)
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `<Error><Code>NoSuchKey</Code></Error>`)
	}
}

// receive reads the body of a request, and takes as long as latency and bandwidth require.
func (s *FakeStore) receive(r *http.Request) error {
	if err := copyAtRate(r.Context(), io.Discard, r.Body, s.bandwidth); err != nil {
		return err
	}
	return retry.Sleep(r.Context(), s.latency)
}

// SendDistant writes the body of a response, and takes as long as the distant store would.
func SendDistant(ctx context.Context, w io.Writer, body io.Reader) error {
	if err := retry.Sleep(ctx, DistantLatency); err != nil {
		return err
	}
	return copyAtRate(ctx, w, body, distantBandwidth)
}

// copyAtRate copies at most rate bytes per second on average, or at full speed if rate is 0.
func copyAtRate(ctx context.Context, dst io.Writer, src io.Reader, rate float64) error {
	const chunk = 256 << 10
	due := time.Now()
	for {
		n, err := io.Copy(dst, io.LimitReader(src, chunk))
		if n == 0 || err != nil {
			return err
		}

		if rate > 0 {
			due = due.Add(time.Duration(float64(n) / rate * float64(time.Second)))
			if err := retry.Sleep(ctx, time.Until(due)); err != nil {
				return err
			}
		}
	}
}
