package fakes3

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"time"

	"queen/internal/s3server"
)

// response is the result of an operation.
type response struct {
	status int
	header http.Header
	body   []byte
}

func (s *Server) handle(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	if s.isClosed {
		s.mu.Unlock()
		disconnect()
	}
	s.handlers.Add(1)
	s.mu.Unlock()
	defer s.handlers.Done()

	if isSTS(r) {
		s.assumeRole(w, r)
		return
	}

	rec, rule := s.record(r)
	if !s.sleep(r, rule.Delay) {
		disconnect()
	}
	if rule.Disconnect == BeforeBody {
		disconnect()
	}
	if rule.Disconnect == MidBody || rule.Stall != nil {
		_, _ = s.readBody(rec, r, r.ContentLength/2)
		if rule.Stall == nil || !s.wait(r, rule.Stall) {
			disconnect()
		}
	}

	data, err := s.readBody(rec, r, -1)
	if err != nil {
		disconnect()
	}
	if rule.Hold != nil && !s.wait(r, rule.Hold) {
		disconnect()
	}
	s.writeResponse(w, r, rec, s.respond(rec, rule, r, data), rule)
}

// sleep waits for d and reports whether to continue.
func (s *Server) sleep(r *http.Request, d time.Duration) bool {
	if d <= 0 {
		return true
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-s.closed:
	case <-r.Context().Done():
	}
	return false
}

// disconnect closes the connection without a response.
func disconnect() { panic(http.ErrAbortHandler) }

func (s *Server) record(r *http.Request) (*Request, Rule) {
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+s.opts.Bucket), "/")
	rec := &Request{
		Op: s3server.Operation(r), Method: r.Method, Host: r.Host, Path: r.URL.EscapedPath(), Key: key,
		Query: r.URL.Query(), Header: r.Header.Clone(), Arrived: time.Now(),
	}
	rec.Conn, _ = r.Context().Value(connKey{}).(int)
	s.mu.Lock()
	defer s.mu.Unlock()
	rec.Seq = len(s.requests) + 1
	s.requests = append(s.requests, rec)
	return rec, s.matchRule(rec)
}

// respond executes the operation, unless the rule overrides the response. As in a real store, a
// request with wrong credentials gets no further than their check.
func (s *Server) respond(rec *Request, rule Rule, r *http.Request, data []byte) response {
	if s.opts.Proxy != nil {
		s.opts.Proxy(r)
	}
	if err := s.authenticate(r, rec.SHA256); err != nil {
		return errorResponse(r, err)
	}

	if rule.Status != 0 {
		if rule.Apply {
			s.execute(rec, r, data)
		}
		resp := response{status: rule.Status, header: rule.Header.Clone(), body: []byte(rule.Body)}
		if rule.Code != "" {
			resp.body = errorResponse(r, s3server.Errorf(rule.Status, rule.Code, "%s", rule.Body)).body
		}
		return resp
	}

	if rule.EmptyPage && !rec.Query.Has("continuation-token") {
		return emptyPage(rec)
	}

	resp := s.execute(rec, r, data)
	if rule.EditHeader != nil {
		rule.EditHeader(resp.header)
	}
	return resp
}

// emptyPage relies on the form of s3server's tokens: the key after which a listing continues, in base64.
func emptyPage(rec *Request) response {
	start := base64.RawURLEncoding.EncodeToString([]byte(rec.Query.Get("start-after") + "\x00"))
	return response{status: http.StatusOK, body: []byte("<ListBucketResult><IsTruncated>true</IsTruncated>" +
		"<NextContinuationToken>" + start + "</NextContinuationToken></ListBucketResult>")}
}

func (s *Server) writeResponse(w http.ResponseWriter, r *http.Request, rec *Request, resp response, rule Rule) {
	if rule.Disconnect == BeforeResponse {
		disconnect()
	}

	s.mu.Lock()
	rec.Status = resp.status
	s.mu.Unlock()

	for k, v := range resp.header {
		w.Header()[k] = v
	}
	if w.Header().Get("Content-Length") == "" {
		w.Header().Set("Content-Length", strconv.Itoa(len(resp.body)))
	}
	if s.opts.Now != nil {
		w.Header().Set("Date", s.opts.Now().UTC().Format(http.TimeFormat))
	}
	w.WriteHeader(resp.status)

	if rule.Trickle > 0 {
		s.trickle(w, r, resp.body, rule.Trickle)
		return
	}
	if rule.Disconnect == MidResponse {
		_, _ = w.Write(resp.body[:len(resp.body)/2])
		_ = http.NewResponseController(w).Flush()
		disconnect()
	}
	_, _ = w.Write(resp.body)
}

func (s *Server) trickle(w http.ResponseWriter, r *http.Request, body []byte, interval time.Duration) {
	// Give the client a moment to finish sending its request. If the response begins earlier, the
	// client may lose the connection.
	if !s.sleep(r, time.Millisecond) {
		disconnect()
	}

	_ = http.NewResponseController(w).Flush()
	for i := range body {
		if !s.sleep(r, interval) {
			disconnect()
		}
		if _, err := w.Write(body[i : i+1]); err != nil {
			disconnect()
		}
		_ = http.NewResponseController(w).Flush()
	}
}

// execute runs a request whose body has been read into data.
func (s *Server) execute(rec *Request, r *http.Request, data []byte) response {
	s.mu.Lock()
	defer s.mu.Unlock()
	rec.Executed = time.Now()
	b := bucket{server: s}
	if s.opts.Bucket == "" {
		b.listRoot = strings.TrimSuffix(rec.Key, "/") + "/"
	}

	r = r.Clone(r.Context())
	r.Body = body{data: data, Reader: bytes.NewReader(data)}
	if want := r.Header.Get("Content-Md5"); want != "" && want != contentMD5(data) {
		return errorResponse(r, s3server.Errorf(http.StatusBadRequest, "BadDigest",
			"The Content-MD5 you specified did not match what we received."))
	}

	return capture(func(w http.ResponseWriter) {
		const encryption = "X-Amz-Server-Side-Encryption" // Rule.EditHeader can remove the confirmation
		if mode := r.Header.Get(encryption); mode != "" {
			w.Header().Set(encryption, mode)
		}
		if s.opts.Versioned && rec.Op == "put" {
			w.Header().Set("X-Amz-Version-Id", strconv.Itoa(rec.Seq))
		}
		if err := s3server.Serve(w, r, b, rec.Key); err != nil {
			s3server.WriteError(w, r, err)
		}
	})
}

func contentMD5(data []byte) string {
	sum := md5.Sum(data)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// capture returns the response that write produces, so that a rule can still change or delay it.
func capture(write func(http.ResponseWriter)) response {
	w := httptest.NewRecorder()
	write(w)
	return response{status: w.Code, header: w.Header(), body: w.Body.Bytes()}
}

func errorResponse(r *http.Request, err error) response {
	return capture(func(w http.ResponseWriter) { s3server.WriteError(w, r, err) })
}
