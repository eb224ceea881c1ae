package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"
)

// The distant store is a model of a cloud bucket.
const (
	distantLatency   = 50 * time.Millisecond
	distantBandwidth = 50e6
)

// store is an S3 server that accepts every upload, checks nothing and always looks empty.
type store struct {
	*httptest.Server
	latency   time.Duration // per request
	bandwidth float64       // bytes per second and connection; 0 is unlimited
	keepDir   string        // if set, receives a file for each data object or part; their names sort in order
}

func newStore(latency time.Duration, bandwidth float64) *store {
	s := &store{latency: latency, bandwidth: bandwidth}
	s.Server = httptest.NewServer(s)
	return s
}

func (s *store) settings() settings {
	return settings{
		"QUEEN_S3_ENDPOINT":   s.URL,
		"QUEEN_S3_REGION":     "us-east-1",
		"QUEEN_S3_BUCKET":     benchBucket,
		"QUEEN_S3_PATH_STYLE": "true",
		"QUEEN_S3_ACCESS_KEY": "bench",
		"QUEEN_S3_SECRET_KEY": "bench-secret",
	}
}

func (s *store) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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
		fmt.Fprint(w, `<ListBucketResult></ListBucketResult>`)
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `<Error><Code>NoSuchKey</Code></Error>`)
	}
}

// receive reads the body of a request, and takes as long as latency and bandwidth require.
func (s *store) receive(r *http.Request) error {
	dst := io.Discard
	if s.keepDir != "" && r.Method == http.MethodPut && !strings.Contains(r.URL.Path, "/_queen/") {
		name := fmt.Sprintf("%s.%05s", path.Base(r.URL.Path), r.URL.Query().Get("partNumber"))
		file, err := os.Create(filepath.Join(s.keepDir, name))
		if err != nil {
			return err
		}
		defer file.Close()
		dst = file
	}
	if err := copyAtRate(r.Context(), dst, r.Body, s.bandwidth); err != nil {
		return err
	}
	return sleep(r.Context(), s.latency)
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
			if err := sleep(ctx, time.Until(due)); err != nil {
				return err
			}
		}
	}
}
