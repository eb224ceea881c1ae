package harness

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// Fault is what a broken connection to the bucket does with one request; pass forwards it to the
// bucket.
type Fault func(w http.ResponseWriter, r *http.Request, pass http.Handler)

// Break applies a fault to every request from now on; nil ends that.
func (p *Proxy) Break(f Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fault = f
}

// Down closes each connection without an answer.
func Down(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

// HalfRead reads half of each body and closes the connection. Requests without a body pass.
func HalfRead(w http.ResponseWriter, r *http.Request, pass http.Handler) {
	if r.ContentLength <= 0 {
		pass.ServeHTTP(w, r)
		return
	}
	_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/2) // the connection ends anyway
	panic(http.ErrAbortHandler)
}

// NineOfTen answers nine of ten requests with 503.
func NineOfTen() Fault {
	var n atomic.Int64
	return func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if n.Add(1)%10 == 0 {
			pass.ServeHTTP(w, r)
			return
		}
		Refuse(503, "SlowDown", "Please reduce your request rate.", nil)(w, r, pass)
	}
}

// Refuse answers each request with an error document and these headers.
func Refuse(status int, code, words string, header map[string]string) Fault {
	return func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		for name, value := range header {
			w.Header().Set(name, value)
		}
		w.Header().Set("Content-Type", "application/xml")
		w.WriteHeader(status)
		if r.Method != http.MethodHead {
			fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, words)
		}
	}
}

// Puts applies a fault only to uploads.
func Puts(f Fault) Fault {
	return func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			pass.ServeHTTP(w, r)
			return
		}
		f(w, r, pass)
	}
}

// Under applies a fault only to keys that contain a text.
func Under(part string, f Fault) Fault {
	return func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if !strings.Contains(r.URL.Path, part) {
			pass.ServeHTTP(w, r)
			return
		}
		f(w, r, pass)
	}
}

// Ahead returns the Date header of a store whose clock is ahead of this machine's by d.
func Ahead(d time.Duration) string { return time.Now().Add(d).UTC().Format(http.TimeFormat) }
