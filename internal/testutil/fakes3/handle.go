package fakes3

import (
	"crypto/md5"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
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
		Op: OpOf(r), Method: r.Method, Host: r.Host, Path: r.URL.EscapedPath(), Key: key,
		Query: r.URL.Query(), Header: r.Header.Clone(), Arrived: time.Now(),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	rec.Seq = len(s.requests) + 1
	s.requests = append(s.requests, rec)
	return rec, s.matchRule(rec)
}

// OpOf returns the type of a request, as in Request.Op.
func OpOf(r *http.Request) string {
	q := r.URL.Query()
	switch {
	case r.Method == http.MethodHead:
		return "head"
	case r.Method == http.MethodGet && q.Has("list-type"):
		return "list"
	case r.Method == http.MethodGet:
		return "get"
	case r.Method == http.MethodPost && q.Has("uploads"):
		return "multipart_create"
	case r.Method == http.MethodPost:
		return "multipart_complete"
	case r.Method == http.MethodDelete && q.Has("uploadId"):
		return "multipart_abort"
	case r.Method == http.MethodDelete:
		return "delete"
	case q.Has("partNumber"):
		return "multipart_part"
	default:
		return "put"
	}
}

// respond executes the operation, unless the rule overrides the response. As in a real store, a
// request with wrong credentials gets no further than their check.
func (s *Server) respond(rec *Request, rule Rule, r *http.Request, data []byte) response {
	if s.opts.Proxy != nil {
		s.opts.Proxy(r)
	}
	if resp, ok := s.authenticate(r, rec.SHA256); !ok {
		return resp
	}
	if rule.Status != 0 {
		if rule.Apply {
			s.execute(rec, data)
		}
		resp := response{status: rule.Status, header: rule.Header.Clone(), body: []byte(rule.Body)}
		if rule.Code != "" {
			resp.body = errorDocument(rule.Code, rule.Body)
		}
		return resp
	}
	resp := s.execute(rec, data)
	if rule.EditHeader != nil {
		rule.EditHeader(resp.header)
	}
	return resp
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

func (s *Server) execute(rec *Request, data []byte) response {
	s.mu.Lock()
	defer s.mu.Unlock()
	rec.Executed = time.Now()
	switch rec.Op {
	case "put":
		o := object{data: data, contentType: rec.Header.Get("Content-Type"), etag: s.etag(data)}
		s.objects[rec.Key] = o
		return response{status: 200, header: http.Header{"Etag": {o.etag}}}
	case "get", "head":
		return s.get(rec)
	case "list":
		return s.list(rec)
	case "multipart_create":
		return s.createUpload(rec)
	case "multipart_part":
		return s.uploadPart(rec, data)
	case "multipart_complete":
		return s.completeUpload(rec, data)
	case "multipart_abort":
		if _, ok := s.uploads[rec.Query.Get("uploadId")]; !ok {
			return errorResponse(404, "NoSuchUpload", "The specified upload does not exist.")
		}
		delete(s.uploads, rec.Query.Get("uploadId"))
		return response{status: 204}
	default:
		return errorResponse(405, "MethodNotAllowed", "The specified method is not allowed.")
	}
}

func (s *Server) get(rec *Request) response {
	o, ok := s.objects[rec.Key]
	switch {
	case !ok && rec.Op == "head" && s.opts.DenyMissingKeys:
		return response{status: 403}
	case !ok && rec.Op == "head":
		return response{status: 404}
	case !ok && s.opts.DenyMissingKeys:
		return errorResponse(403, "AccessDenied", "Access Denied")
	case !ok:
		return errorResponse(404, "NoSuchKey", "The specified key does not exist.")
	}
	resp := response{status: 200, body: o.data, header: http.Header{"Etag": {o.etag}, "Content-Type": {o.contentType}}}
	if rec.Op == "head" {
		resp.header.Set("Content-Length", strconv.Itoa(len(o.data)))
		resp.body = nil
		return resp
	}
	if tag := rec.Header.Get("If-Match"); tag != "" && tag != o.etag {
		return errorResponse(412, "PreconditionFailed", "At least one of the pre-conditions you specified did not hold")
	}
	var from int
	if n, _ := fmt.Sscanf(rec.Header.Get("Range"), "bytes=%d-", &from); n == 1 {
		if from >= len(o.data) {
			return errorResponse(416, "InvalidRange", "The requested range is not satisfiable")
		}
		resp.status = 206
		resp.body = o.data[from:]
		resp.header.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", from, len(o.data)-1, len(o.data)))
	}
	return resp
}

type listResult struct {
	XMLName     xml.Name `xml:"ListBucketResult"`
	Prefix      string
	KeyCount    int
	MaxKeys     int
	IsTruncated bool
	Contents    []listEntry
}

type listEntry struct {
	Key  string
	Size int
	ETag string
}

func (s *Server) list(rec *Request) response {
	limit, err := strconv.Atoi(rec.Query.Get("max-keys"))
	if err != nil || limit < 1 || limit > 1000 {
		limit = 1000
	}
	out := listResult{Prefix: rec.Query.Get("prefix"), MaxKeys: limit}
	var bucket string
	if s.opts.Bucket == "" {
		bucket = strings.TrimSuffix(rec.Key, "/") + "/"
	}
	for _, stored := range sortedKeys(s.objects) {
		key, inBucket := strings.CutPrefix(stored, bucket)
		if !inBucket || !strings.HasPrefix(key, out.Prefix) || key <= rec.Query.Get("start-after") {
			continue
		}
		if len(out.Contents) == limit {
			out.IsTruncated = true
			break
		}
		out.Contents = append(out.Contents, listEntry{
			Key:  key,
			Size: len(s.objects[stored].data),
			ETag: s.objects[stored].etag,
		})
	}
	out.KeyCount = len(out.Contents)
	return xmlResponse(out)
}

func xmlResponse(v any) response {
	body, err := xml.Marshal(v)
	if err != nil {
		return errorResponse(500, "InternalError", err.Error())
	}
	return response{
		status: 200,
		body:   append([]byte(xml.Header), body...),
		header: http.Header{"Content-Type": {"application/xml"}},
	}
}

func errorResponse(status int, code, message string) response {
	return response{
		status: status,
		body:   errorDocument(code, message),
		header: http.Header{"Content-Type": {"application/xml"}},
	}
}

func errorDocument(code, message string) []byte {
	var b strings.Builder
	_, _ = io.WriteString(&b, xml.Header+"<Error><Code>"+code+"</Code><Message>")
	_ = xml.EscapeText(&b, []byte(message))
	_, _ = io.WriteString(&b, "</Message></Error>")
	return []byte(b.String())
}

func (s *Server) etag(data []byte) string {
	if s.opts.ETag != nil {
		return s.opts.ETag(data)
	}
	sum := md5.Sum(data)
	return fmt.Sprintf("%q", hex.EncodeToString(sum[:]))
}
