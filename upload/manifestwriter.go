package upload

import "context"

// manifestWriter streams a manifest while the window's objects are uploaded. With 100,000
// partitions, a manifest is tens of megabytes long.
type manifestWriter struct {
	sidecar *Sidecar
	buf     []byte // scratch space
	first   bool   // no object has been written
}

// newManifestWriter starts the manifest m under its key. It sends nothing.
func newManifestWriter(o StageOptions, key string, m *Manifest) *manifestWriter {
	o.Client = o.Client.ForMetadata()
	return &manifestWriter{sidecar: NewSidecar(o, key, "application/json"), first: true, buf: m.appendHead(nil)}
}

// addObject adds a data object to the manifest's list.
func (w *manifestWriter) addObject(ctx context.Context, o Object) error {
	w.buf = o.append(w.buf, w.first)
	w.first = false
	return w.flush(ctx)
}

// finish appends the totals, the ranges of lost records and the closing fields, and completes the
// upload. When it returns nil, the manifest is stored.
func (w *manifestWriter) finish(ctx context.Context, m *Manifest) error {
	w.buf = m.appendTotals(w.buf)
	// Every partition may have a lost range, so flush after each range to keep buf small.
	for i, l := range m.Lost {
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

// abort discards an unfinished manifest.
func (w *manifestWriter) abort() { w.sidecar.Abort() }
