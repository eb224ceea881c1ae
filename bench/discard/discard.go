// Package discard is an S3 server that reads what it is sent and discards it. It is the store of
// the benchmarks, and runs in its own process so that its work does not count in their figures. It
// handles PUT, multipart uploads and HEAD as a store does, and keeps the manifests of windows,
// since they say what was uploaded and when.
//
// It is not a store and checks no signature. Tests of correctness use internal/testutil/fakes3 and
// a real gateway.
package discard

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Control is the path of the server's own two requests: GET of it returns Stats, DELETE forgets it.
// No bucket can have this name.
const Control = "/-/seen"

// Stats is what the server was sent.
type Stats struct {
	Requests  int64             `json:"requests"`
	Bytes     int64             `json:"bytes"`     // of bodies
	Manifests []json.RawMessage `json:"manifests"` // in the order of their arrival
	// Spans are how long the upload of each manifest's window took: from the start of the first
	// request that sends something, since the manifest before, to the end of this one. They are
	// meaningful only while a single queue is mirrored, whose windows follow each other.
	Spans []time.Duration `json:"spans"`
}

// manifestMark is part of the key of every manifest and of no data object.
const manifestMark = "/_queen/"

// maxManifestBytes is the limit for a manifest, in bytes.
const maxManifestBytes = 64 << 20

// Server is the handler. The zero value is ready.
type Server struct {
	uploads atomic.Int64
	mu      sync.Mutex
	seen    Stats
	first   time.Time // of the window that is being sent; zero between windows
}

var _ http.Handler = (*Server)(nil)

// ServeHTTP handles one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == Control {
		s.control(w, r)
		return
	}
	if r.Method == http.MethodPut || r.Method == http.MethodPost {
		s.markStart(time.Now())
	}
	keep := r.Method == http.MethodPut && strings.Contains(r.URL.Path, manifestMark)
	body, n, err := drainBody(r.Body, keep)
	if err != nil {
		reject(w, http.StatusBadRequest, "IncompleteBody", err)
		return
	}
	s.recordRequest(n, body)
	query := r.URL.Query()
	switch {
	case r.Method == http.MethodPut:
		w.Header().Set("ETag", fmt.Sprintf(`"%032x"`, n))
	case r.Method == http.MethodPost && query.Has("uploads"):
		respond(w, struct {
			XMLName  xml.Name `xml:"InitiateMultipartUploadResult"`
			UploadID string   `xml:"UploadId"`
		}{UploadID: strconv.FormatInt(s.uploads.Add(1), 10)})
	case r.Method == http.MethodPost && query.Has("uploadId"):
		respond(w, struct {
			XMLName xml.Name `xml:"CompleteMultipartUploadResult"`
			ETag    string   `xml:"ETag"`
		}{ETag: `"` + query.Get("uploadId") + `-1"`})
	case query.Has("list-type"):
		respond(w, struct {
			XMLName xml.Name `xml:"ListBucketResult"`
		}{})
	case r.Method == http.MethodDelete:
		w.WriteHeader(http.StatusNoContent)
	default: // nothing that was put is kept
		reject(w, http.StatusNotFound, "NoSuchKey", errors.New("nothing is kept here"))
	}
}

// drainBody reads a body to its end and returns its length, and its content only if keep is set.
func drainBody(r io.Reader, keep bool) ([]byte, int64, error) {
	if !keep {
		n, err := io.Copy(io.Discard, r)
		return nil, n, err
	}
	body, err := io.ReadAll(io.LimitReader(r, maxManifestBytes))
	return body, int64(len(body)), err
}

// markStart notes when the first request of a window came.
func (s *Server) markStart(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.first.IsZero() {
		s.first = now
	}
}

func (s *Server) recordRequest(n int64, manifest []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen.Requests++
	s.seen.Bytes += n
	if json.Valid(manifest) {
		s.seen.Manifests = append(s.seen.Manifests, manifest)
		s.seen.Spans = append(s.seen.Spans, time.Since(s.first))
		s.first = time.Time{}
	}
}

func (s *Server) control(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	seen := s.seen
	if r.Method == http.MethodDelete {
		s.seen = Stats{}
	}
	s.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(seen) // an error means that the client is gone
}

func respond(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/xml")
	_, _ = io.WriteString(w, xml.Header)
	_ = xml.NewEncoder(w).Encode(v) // an error means that the client is gone
}

func reject(w http.ResponseWriter, status int, code string, why error) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	_ = xml.NewEncoder(w).Encode(struct {
		XMLName xml.Name `xml:"Error"`
		Code    string
		Message string
	}{Code: code, Message: why.Error()})
}
