package upload

import "context"

// manifestWriter is the manifest of a window, written while its objects are: a window of 100,000
// partitions has tens of megabytes of them.
type manifestWriter struct {
	sidecar *Sidecar
	buf     []byte // scratch: what is written next
	first   bool   // no object has been written
}

// newManifestWriter starts the manifest m under its key. It sends nothing.
func newManifestWriter(o StageOptions, key string, m *Manifest) *manifestWriter {
	return &manifestWriter{sidecar: NewSidecar(o, key, "application/json"), first: true, buf: m.appendHead(nil)}
}

// addObject writes an entry.
func (w *manifestWriter) addObject(ctx context.Context, o Object) error {
	w.buf = o.append(w.buf, w.first)
	w.first = false
	return w.flush(ctx)
}

// finish writes what comes after the objects and sends the rest. When it returns nil, the store has
// the manifest.
func (w *manifestWriter) finish(ctx context.Context, m *Manifest) error {
	w.buf = m.appendTotals(w.buf)
	for i, l := range m.Lost { // retention may have taken something of each partition
		w.buf = l.append(w.buf, i == 0)
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
	w.buf = m.appendEnd(w.buf)
	if err := w.flush(ctx); err != nil {
		return err
	}
	return w.sidecar.Finish(ctx)
}

func (w *manifestWriter) flush(ctx context.Context) error {
	err := w.sidecar.Write(ctx, w.buf)
	w.buf = w.buf[:0]
	return err
}

// abort gives the manifest up if it is not finished.
func (w *manifestWriter) abort(ctx context.Context) { w.sidecar.Abort(ctx) }
