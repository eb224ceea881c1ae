package api

import (
	"bytes"
	"fmt"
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

// listStream writes a response struct with one list that may be too long to hold in memory. The
// list stays nil in the struct, and its elements are passed to add instead.
type listStream struct {
	out   *stream
	resp  any
	key   string // the list's quoted JSON name and a colon
	count int
}

// newListStream writes the fields of resp that precede the list with the given JSON name. The
// remaining fields are read by finish, so they can hold totals.
func newListStream(w http.ResponseWriter, resp any, name string) (*listStream, error) {
	l := &listStream{resp: resp, key: `"` + name + `":`}
	head, _, err := l.encodeEnvelope()
	if err != nil {
		return nil, err
	}
	l.out = &stream{w: w, status: http.StatusOK, buf: append(head, l.key+"["...)}
	return l, nil
}

// encodeEnvelope returns the JSON text before and after the list. The key cannot match inside a
// string, where its quotes would be escaped.
func (l *listStream) encodeEnvelope() (head, tail []byte, err error) {
	body, err := appendJSON(nil, l.resp)
	if err != nil {
		return nil, nil, err
	}
	head, tail, ok := bytes.Cut(body, []byte(l.key+"null"))
	if !ok {
		return nil, nil, fmt.Errorf("encode response: %T does not contain %snull", l.resp, l.key)
	}
	return head, tail, nil
}

// add writes one element. It fails if the client has disconnected.
func (l *listStream) add(element any) (err error) {
	if l.count > 0 {
		l.out.buf = append(l.out.buf, ',')
	}
	l.count++
	if l.out.buf, err = appendJSON(l.out.buf, element); err != nil {
		return err
	}
	l.out.spill()
	return l.out.err
}

// finish closes the list and writes the remaining fields.
func (l *listStream) finish() error {
	_, tail, err := l.encodeEnvelope()
	if err != nil {
		return err
	}
	l.out.buf = append(append(l.out.buf, ']'), tail...)
	l.out.finish()
	return nil
}
