package harness

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
)

// Request describes one request that reached the proxy.
type Request struct {
	Method, Key string
	Manifest    bool // a PUT of a manifest
	Data        bool // a PUT of a data object, or of one of its parts
}

// Proxy sits between a broker and its bucket. It records and forwards every request, and can hold a
// request back.
type Proxy struct {
	URL string

	mu       sync.Mutex
	seen     []Request
	hold     func(Request) <-chan struct{} // nil holds no request
	inFlight map[int]Request               // requests that have arrived and have no response yet
	next     int

	fault Fault // nil injects no fault
}

// StartProxy starts a proxy in front of target.
func StartProxy(t testing.TB, target string) *Proxy {
	t.Helper()
	to, err := url.Parse(target)
	if err != nil {
		t.Fatal(err)
	}

	p := &Proxy{inFlight: map[int]Request{}}
	ended := make(chan struct{})
	forward := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(to)
			r.Out.Host = r.In.Host // the host is signed
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	}

	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, held := p.beginRequest(r)
		defer p.endRequest(id)
		if held != nil {
			select {
			case <-held:
			case <-r.Context().Done():
				return
			case <-ended: // a failed test does not release the requests that it held
				return
			}
		}

		p.mu.Lock()
		fault := p.fault
		p.mu.Unlock()
		if fault != nil {
			fault(w, r, forward)
			return
		}
		forward.ServeHTTP(w, r)
	}))

	t.Cleanup(func() {
		close(ended)
		s.Close()
	})
	p.URL = s.URL
	return p
}

func (p *Proxy) beginRequest(r *http.Request) (int, <-chan struct{}) {
	req := Request{Method: r.Method, Key: r.URL.Path}
	put := r.Method == http.MethodPut
	req.Manifest = put && strings.Contains(req.Key, "/_queen/") && !strings.Contains(req.Key, "/_queen/probe")
	req.Data = put && strings.Contains(req.Key, "/w-")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen = append(p.seen, req)
	p.next++
	p.inFlight[p.next] = req
	if p.hold == nil {
		return p.next, nil
	}
	return p.next, p.hold(req)
}

func (p *Proxy) endRequest(id int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.inFlight, id)
}

// Hold makes the proxy call f for each new request. If f returns a channel, the request is held
// until the channel is closed. If f returns nil, the request passes.
func (p *Proxy) Hold(f func(Request) <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hold = f
}

// Uploads counts the PUTs so far of data objects whose keys contain text. Each part of a multipart
// upload counts as one PUT.
func (p *Proxy) Uploads(text string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for _, r := range p.seen {
		if r.Data && strings.Contains(r.Key, text) {
			n++
		}
	}
	return n
}

// InFlight returns the requests that have arrived and have no response yet.
func (p *Proxy) InFlight() []Request {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []Request
	for _, r := range p.inFlight {
		out = append(out, r)
	}
	return out
}
