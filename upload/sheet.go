package upload

import "context"

// manifestWriter is the manifest of a window, written while its objects are: a window of 100,000
// partitions has tens of megabytes of them.
type manifestWriter struct {
	side  *Sidecar
	text  []byte // scratch: what is written next
	first bool   // no object has been written
}

// newSheet starts the manifest m under its key. It sends nothing.
func newSheet(o StageOptions, key string, m *Manifest) *manifestWriter {
	return &manifestWriter{side: NewSidecar(o, key, "application/json"), first: true, text: m.appendHead(nil)}
}

// object writes an entry.
func (s *manifestWriter) object(ctx context.Context, o Object) error {
	s.text = o.append(s.text, s.first)
	s.first = false
	return s.write(ctx)
}

// finish writes what comes after the objects and sends the rest. When it returns nil, the store has
// the manifest.
func (s *manifestWriter) finish(ctx context.Context, m *Manifest) error {
	s.text = m.appendSums(s.text)
	for i, l := range m.Lost { // retention may have taken something of each partition
		s.text = l.append(s.text, i == 0)
		if err := s.write(ctx); err != nil {
			return err
		}
	}
	s.text = m.appendEnd(s.text)
	if err := s.write(ctx); err != nil {
		return err
	}
	return s.side.Finish(ctx)
}

func (s *manifestWriter) write(ctx context.Context) error {
	err := s.side.Write(ctx, s.text)
	s.text = s.text[:0]
	return err
}

// abort gives the manifest up if it is not finished.
func (s *manifestWriter) abort(ctx context.Context) { s.side.Abort(ctx) }
