// Package fakes3 is a scripted S3 server for tests. It keeps objects in memory and records every
// request. Rules can delay, hold, interrupt or replace any response.
//
// The server listens on TCP and on net.Pipe (Dial fits http.Transport.DialContext). Over a pipe,
// the real AWS SDK can run inside testing/synctest, where ten minutes of backoff take no time.
//
// Package s3server implements the operations, on the objects of bucket.go. If the server is given a
// secret, it checks signatures (credentials.go). script.go has the rules, and handle.go applies them.
package fakes3

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"
)

// Options configures a Server.
type Options struct {
	// Bucket is the name of the bucket. If it is empty, every bucket exists, and the keys in rules
	// and in the server's methods begin with the name of their bucket and a slash.
	Bucket string
	Secret string // if set, requests must be signed with it; see also SetCredentials
	// Now, if set, is the server's clock. It sets the Date header, and requests with a skew above
	// 15 minutes are rejected.
	Now func() time.Time
	// Proxy changes a request before its signature is checked, as a reverse proxy would.
	Proxy func(r *http.Request)
	// DenyMissingKeys returns 403 for a key that does not exist, as AWS does when the access key
	// lacks s3:ListBucket.
	DenyMissingKeys bool
	// Versioned gives each PUT a version ID, as a bucket with versioning or object lock does.
	Versioned bool
	// ETag computes the ETag of an object or part. The default is the quoted MD5.
	ETag func(data []byte) string
}

// Server is one bucket. Its zero value is not usable; New makes one.
//
// Invariants: every request is recorded once, in the order in which it arrived, before any rule
// acts on it. A connection handed out by Dial is served until either side closes it. When Close has
// returned, no goroutine of the server is left.
type Server struct {
	opts     Options
	pipes    *pipeListener
	http     *http.Server
	serve    sync.WaitGroup
	handlers sync.WaitGroup
	closed   chan struct{}

	mu        sync.Mutex
	objects   map[string]object
	uploads   map[string]*upload
	nextID    int
	requests  []*Request
	rules     []*Rule
	role      Role          // see SetRole
	sessions  int           // of that role
	conns     int           // connections accepted so far
	sick      map[int]*Rule // by Request.Conn
	accepted  *Credentials  // if nil, only Options.Secret is checked
	blackhole bool
	isClosed  bool
}

type object struct {
	data        []byte
	contentType string
	etag        string
}

// New starts a server that is reached through Dial.
func New(o Options) *Server {
	s := &Server{
		opts: o, pipes: newPipeListener(), closed: make(chan struct{}),
		objects: map[string]object{}, uploads: map[string]*upload{}, sick: map[int]*Rule{},
	}
	s.http = &http.Server{Handler: http.HandlerFunc(s.handle), ConnContext: s.numberConnection}
	s.serve.Go(func() { _ = s.http.Serve(s.pipes) })
	return s
}

// connKey is the context key of Request.Conn.
type connKey struct{}

func (s *Server) numberConnection(ctx context.Context, _ net.Conn) context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns++
	return context.WithValue(ctx, connKey{}, s.conns)
}

// Connections returns how many connections the server has accepted.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conns
}

// ListenTCP also serves a free port of the loopback interface and returns its endpoint.
func (s *Server) ListenTCP() (endpoint string, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	s.serve.Go(func() { _ = s.http.Serve(l) })
	return "http://" + l.Addr().String(), nil
}

// Endpoint returns the URL for clients that use Dial.
func (s *Server) Endpoint() string { return "http://fakes3.test" }

// Dial connects to the server, ignoring the address.
func (s *Server) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	s.mu.Lock()
	blackhole := s.blackhole
	s.mu.Unlock()
	if blackhole {
		return client, nil
	}

	select {
	case s.pipes.conns <- server:
		return client, nil
	case <-s.closed:
	case <-ctx.Done():
	}

	client.Close()
	server.Close()
	return nil, errors.New("connection refused")
}

// SetBlackhole sets whether new connections are accepted but never read.
func (s *Server) SetBlackhole(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.blackhole = on
}

// Close ends all connections and waits for every goroutine of the server. It is safe to call twice.
func (s *Server) Close() {
	s.mu.Lock()
	if !s.isClosed {
		s.isClosed = true
		close(s.closed)
	}
	s.mu.Unlock()
	_ = s.http.Close()
	_ = s.pipes.Close()
	s.serve.Wait()
	s.handlers.Wait()
}

// Put places an object as if it had been uploaded before.
func (s *Server) Put(key string, data []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects[key] = object{data: data, etag: s.etag(data)}
}

// Delete removes an object, as an operator would.
func (s *Server) Delete(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, key)
}

// Object returns the bytes stored under a key.
func (s *Server) Object(key string) (data []byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.objects[key]
	return o.data, ok
}

// Keys returns all keys, sorted.
func (s *Server) Keys() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return sortedKeys(s.objects)
}

// OpenUploads returns how many multipart uploads were started and neither completed nor aborted.
func (s *Server) OpenUploads() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.uploads)
}

// Requests returns all requests so far in the order of their arrival.
func (s *Server) Requests() []Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]Request, len(s.requests))
	for i, r := range s.requests {
		out[i] = *r
	}
	return out
}

// pipeListener passes the server ends of pipes to http.Server.
type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

var _ net.Listener = (*pipeListener)(nil)

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "fakes3", Net: "pipe"} }
