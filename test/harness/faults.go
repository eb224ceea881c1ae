package harness

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// Fault handles one request in the way that a broken bucket or connection would. It can call next
// to forward the request to the real bucket.
type Fault func(w http.ResponseWriter, r *http.Request, next http.Handler)

// SetFault applies a fault to every request from now on. SetFault(nil) ends the fault.
func (p *Proxy) SetFault(f Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fault = f
}

// Down closes each connection without a response.
func Down(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

// HalfRead reads half of each body and closes the connection. Requests without a body pass.
func HalfRead(w http.ResponseWriter, r *http.Request, next http.Handler) {
	if r.ContentLength <= 0 {
		next.ServeHTTP(w, r)
		return
	}
	_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/2) // the connection ends anyway
	panic(http.ErrAbortHandler)
}

// ThrottleNineOfTen rejects nine of ten requests with 503.
func ThrottleNineOfTen() Fault {
	var n atomic.Int64
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if n.Add(1)%10 == 0 {
			next.ServeHTTP(w, r)
			return
		}
		Reject(503, "SlowDown", "Please reduce your request rate.", nil)(w, r, next)
	}
}

// Reject responds to each request with an error document and these headers.
func Reject(status int, code, message string, header map[string]string) Fault {
	return func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		for name, value := range header {
			w.Header().Set(name, value)
		}
		w.Header().Set("Content-Type", "application/xml")
		w.WriteHeader(status)
		if r.Method != http.MethodHead {
			fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
		}
	}
}

// OnlyUploads applies a fault only to uploads.
func OnlyUploads(f Fault) Fault {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			next.ServeHTTP(w, r)
			return
		}
		f(w, r, next)
	}
}

// OnlyKeysWith applies a fault only to keys that contain a text.
func OnlyKeysWith(part string, f Fault) Fault {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if !strings.Contains(r.URL.Path, part) {
			next.ServeHTTP(w, r)
			return
		}
		f(w, r, next)
	}
}

// DateAhead returns the Date header of a store whose clock is ahead of this machine's by d.
func DateAhead(d time.Duration) string { return time.Now().Add(d).UTC().Format(http.TimeFormat) }
