package api

import (
	"net/http"
	"strconv"
)

// flushAt is how many bytes of an answer are buffered before they are sent.
const flushAt = 256 << 10

// stream writes a JSON answer of any length. An answer below flushAt is sent in one write with a
// Content-Length, a longer one in pieces. The handler appends to buf and calls spill between
// elements.
type stream struct {
	w      http.ResponseWriter
	status int
	buf    []byte
	begun  bool // the status is sent: a later error can only end the connection
	err    error
}

// spill sends the buffer if it has reached flushAt. It returns false if the client has
// disconnected.
func (s *stream) spill() bool {
	if len(s.buf) < flushAt {
		return s.err == nil
	}
	s.send()
	return s.err == nil
}

// splice appends any number of bytes, sending them in pieces so that the buffer stays small.
func (s *stream) splice(b []byte) {
	for len(b) > flushAt {
		s.buf = append(s.buf, b[:flushAt]...)
		b = b[flushAt:]
		s.spill()
	}
	s.buf = append(s.buf, b...)
}

func (s *stream) send() {
	if !s.begun {
		s.begun = true
		s.w.Header().Set("Content-Type", "application/json")
		s.w.WriteHeader(s.status)
	}
	if s.err == nil {
		_, s.err = s.w.Write(s.buf)
	}
	s.buf = s.buf[:0]
}

// finish sends the rest.
func (s *stream) finish() {
	if !s.begun {
		s.w.Header().Set("Content-Length", strconv.Itoa(len(s.buf)))
	}
	s.send()
}

// abort ends the answer after an error. If nothing was sent yet, it returns the error. Otherwise it
// cuts the connection, so that no client takes half an answer for a complete one.
func (s *server) abort(out *stream, err error) error {
	if !out.begun {
		return err
	}
	if out.err == nil { // the client is still connected
		s.o.Log.Error().Err(err).Msg("answer cut short")
	}
	panic(http.ErrAbortHandler)
}
