package fakes3

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"time"
)

// Request is one request as it arrived.
type Request struct {
	Seq    int    // order of arrival, starting at 1
	Op     string // put, get, head, list, delete, multipart_create, multipart_part, multipart_complete, multipart_abort
	Conn   int    // number of the connection, starting at 1
	Method string
	Host   string
	Path   string // as on the wire, still escaped
	Key    string
	Query  url.Values
	Header http.Header
	Bytes  int64  // how much of the body was read
	SHA256 string // hash of the body that was read, in hex; "" until the body is read
	Body   []byte // not kept for put and multipart_part
	Status int    // status of the response; 0 = none was sent

	Arrived  time.Time
	Executed time.Time // when the operation took effect; zero if it did not
}

// DisconnectPoint says where a connection is closed.
type DisconnectPoint int

// Disconnect points.
const (
	NoDisconnect   DisconnectPoint = iota
	BeforeBody                     // before the body is read
	MidBody                        // after half of the body
	BeforeResponse                 // after the request has taken effect, without a response
	MidResponse                    // after half of the response's body
)

// Rule changes the responses to some requests. A request follows the first matching rule that is
// not used up.
type Rule struct {
	Op        string // "" = any
	Key       string // path.Match pattern over the whole key or its last segment; "" = any
	Part      int    // number of a multipart_part; 0 = any
	Skip      int    // ignore this many matching requests first
	Times     int    // then apply this many times; 0 = always
	SkipEvery int    // ignore every nth matching request; 0 = none
	// Sticky makes the connection of a matching request sick: all its later requests follow this rule,
	// whatever they are, until ClearRules. Times then counts connections.
	Sticky bool

	Delay      time.Duration   // wait this long before doing anything else
	Hold       <-chan struct{} // if set, read the body, then wait for this channel
	Stall      <-chan struct{} // if set, read half of the body, then wait for this channel
	Disconnect DisconnectPoint
	// Trickle sends the response body byte by byte, with this delay before each byte.
	Trickle time.Duration
	// Status, if not 0, is returned with Body and Header instead of the real response. The
	// operation then takes effect only if Apply is set.
	Status int
	Code   string // if set, the response is an S3 error with this code, and Body is its message
	Body   string
	Header http.Header
	Apply  bool
	// EmptyPage makes a listing begin with a page that has a continuation token and no keys.
	EmptyPage bool
	// EditHeader modifies the headers of the real response.
	EditHeader func(h http.Header)

	seen int
}

// Script adds rules after the existing ones.
func (s *Server) Script(rules ...Rule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range rules {
		s.rules = append(s.rules, &r)
	}
}

// ClearRules removes all rules.
func (s *Server) ClearRules() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rules = nil
	clear(s.sick)
}

// SickenConnections makes all requests on the connections that are open now follow a rule, until
// ClearRules. New connections work, as if the server's name had moved to another address.
func (s *Server) SickenConnections(rule Rule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := 1; conn <= s.conns; conn++ {
		s.sick[conn] = &rule
	}
}

// matchRule returns a copy of the rule for a request. The caller holds mu.
func (s *Server) matchRule(rec *Request) Rule {
	if r := s.sick[rec.Conn]; r != nil {
		return *r
	}

	for _, r := range s.rules {
		if (r.Op != "" && r.Op != rec.Op) || (r.Key != "" && !matches(r.Key, rec.Key)) ||
			(r.Part != 0 && rec.Query.Get("partNumber") != strconv.Itoa(r.Part)) {
			continue
		}

		r.seen++
		if r.seen <= r.Skip || (r.Times > 0 && r.seen > r.Skip+r.Times) {
			continue
		}
		if r.SkipEvery > 0 && (r.seen-r.Skip)%r.SkipEvery == 0 {
			continue
		}

		if r.Sticky {
			s.sick[rec.Conn] = r
		}
		return *r
	}
	return Rule{}
}

// matches compares a pattern with the whole key and with its last segment.
func matches(pattern, key string) bool {
	whole, _ := path.Match(pattern, key)
	last, _ := path.Match(pattern, path.Base(key))
	return whole || last
}

// wait blocks until c is ready, the request's connection ends, or the server closes. It returns
// true only in the first case.
func (s *Server) wait(r *http.Request, c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-s.closed:
	case <-r.Context().Done():
	}
	return false
}

// readBody reads and records at most limit bytes of the body, or all of it if limit is negative.
func (s *Server) readBody(rec *Request, r *http.Request, limit int64) ([]byte, error) {
	src := io.Reader(r.Body)
	if limit >= 0 {
		src = io.LimitReader(src, limit)
	}

	// Growing a buffer to many megabytes is slow under the race detector.
	body := bytes.NewBuffer(make([]byte, 0, max(0, r.ContentLength)+bytes.MinRead))
	_, err := body.ReadFrom(src)
	data := body.Bytes()
	sum := sha256.Sum256(data)

	s.mu.Lock()
	defer s.mu.Unlock()
	rec.Bytes = int64(len(data))
	rec.SHA256 = hex.EncodeToString(sum[:])
	if rec.Op != "put" && rec.Op != "multipart_part" {
		rec.Body = data
	}
	return data, err
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
