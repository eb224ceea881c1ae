package erase

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"queen/stages/record"
	"queen/upload"
)

// target is an object of a manifest, with some records that belong to that object.
type target struct {
	*upload.Object
	runs record.Runs
	// erased has the records that the manifest lists for the object, and liveRecords counts the others.
	erased      record.Runs
	liveRecords int64
}

// targetsOf returns the objects of a window to which some of the records belong, and the objects that are being
// replaced.
func targetsOf(m *upload.Manifest, records record.Runs) (targets []target) {
	var byPartition, erasedByPartition map[string]record.Runs
	if m.Layout != "merged" {
		byPartition = records.ByPartition()
		erasedByPartition = m.Erased.ByPartition()
	}

	for i := range m.Objects {
		t := target{Object: &m.Objects[i], runs: records, erased: m.Erased}
		if t.Range != nil {
			t.runs = byPartition[t.Range.Partition]
			t.erased = erasedByPartition[t.Range.Partition]
		}
		if len(t.runs) > 0 || t.Next != nil {
			t.liveRecords = t.Contents()[0].Records - t.erased.Records()
			targets = append(targets, t)
		}
	}
	return targets
}

// readManifest returns the manifest of a window, or nil if it has expired.
func (e *Eraser) readManifest(ctx context.Context, w window) (*upload.Manifest, error) {
	m, err := e.env.Windows.ReadManifest(ctx, w.k, e.manifestMemory(w))
	return m, blame(e.env.Windows.ManifestKey(w.k), err)
}

// manifestEditor is a manifest and its stored text.
type manifestEditor struct {
	*upload.Manifest
	eraser *Eraser
	key    string
	stored []byte
}

// editManifest returns the manifest of a window, or nil if it has expired. It first waits for the earlier writes of the
// manifest, so that the result is what the bucket keeps.
func (e *Eraser) editManifest(ctx context.Context, w window) (*manifestEditor, error) {
	key := e.env.Windows.ManifestKey(w.k)
	if err := e.awaitWrites(key); err != nil {
		return nil, err
	}
	m, err := e.readManifest(ctx, w)
	if m == nil {
		return nil, err
	}
	return &manifestEditor{Manifest: m, eraser: e, key: key, stored: m.Append(nil)}, nil
}

// mark lists records as erased. A bound of a column may be the value of such a record, so the bounds go.
func (m *manifestEditor) mark(records record.Runs) {
	m.Erased = m.Erased.Union(records)
	for i := range m.Columns {
		m.Columns[i].Stats = nil
	}
}

// save writes the manifest if it has changed.
func (m *manifestEditor) save(ctx context.Context) error {
	text := m.Append(nil)
	if bytes.Equal(text, m.stored) {
		return nil
	}
	return m.put(ctx, text)
}

func (m *manifestEditor) put(ctx context.Context, text []byte) error {
	if err := m.eraser.awaitWrites(m.key); err != nil {
		return err
	}
	if err := m.eraser.env.Windows.Client.ForMetadata().Put(ctx, m.key, "application/json", text); err != nil {
		return blame(m.key, err)
	}
	m.stored = text
	return nil
}

// probeOverwrite writes the first manifest again, unchanged. A bucket that forbids overwrites thus fails the erasure
// before the log loses any record.
func (e *Eraser) probeOverwrite(ctx context.Context) error {
	first := e.windows[:min(1, len(e.windows))]
	return errors.Join(e.inParallel(ctx, first, func(int) error {
		m, err := e.editManifest(ctx, first[0])
		if m == nil {
			return err
		}
		return m.put(ctx, m.stored)
	})...)
}

func (e *Eraser) markWindow(ctx context.Context, w window) error {
	m, err := e.editManifest(ctx, w)
	if m == nil {
		return err
	}
	m.mark(e.recordsOf(w))
	return m.save(ctx)
}

// rewriteWindow replaces the objects of a window that still have one of the records. It also settles each object that
// an interrupted call has begun to replace. The table must not list any of these objects.
func (e *Eraser) rewriteWindow(ctx context.Context, w window, records record.Runs) error {
	m, err := e.editManifest(ctx, w)
	if m == nil {
		return err
	}
	if len(records) > 0 {
		m.mark(records) // the lake may have been restored since the manifests were marked
	}

	out, err := e.newOutput()
	if err != nil {
		return err
	}
	defer out.close()

	targets := targetsOf(m.Manifest, records)
	copies := make([]*file, len(targets))
	err = e.forEachTarget(ctx, targets, func(i int) (err error) {
		copies[i], err = e.prepareObject(ctx, m.Manifest, targets[i], out)
		return err
	})
	if err != nil {
		return err
	}

	// The manifest names the new hashes before any object has one.
	if err := m.save(ctx); err != nil || !slices.ContainsFunc(copies, func(f *file) bool { return f != nil }) {
		return err
	}
	err = e.forEachTarget(ctx, targets, func(i int) error {
		if copies[i] == nil {
			return nil
		}
		if err := e.replaceObject(ctx, copies[i], targets[i].Contents()); err != nil {
			return err
		}
		targets[i].Settle(copies[i].SHA256)
		return nil
	})
	if err != nil {
		return err
	}
	return m.save(ctx)
}

// prepareObject brings the manifest's entry of an object up to date. If the object has erased records, it writes a copy
// without them to out, and makes that copy the entry's Next.
func (e *Eraser) prepareObject(ctx context.Context, m *upload.Manifest, t target, out *output) (*file, error) {
	if err := e.awaitWrites(t.Key); err != nil {
		return nil, err
	}
	object, err := e.downloadObject(ctx, m, t.Object)
	if err != nil {
		return nil, err
	}
	if object == nil {
		t.Settle("")
		return nil, nil
	}
	defer object.close()

	t.Settle(object.SHA256)
	if len(t.runs) == 0 || object.Records == t.liveRecords {
		return nil, nil
	}

	kept, err := e.copyObject(ctx, out, object, m.LakeColumns(), t.erased)
	if err != nil {
		return nil, err
	}
	if kept.Records != t.liveRecords {
		return nil, fileErrorf(t.Key, "it has %d records besides the erased ones, but its manifest leaves %d",
			kept.Records, t.liveRecords)
	}
	t.Next = &kept.Content
	return kept, nil
}

// replaceObject overwrites an object, which may have had these contents.
func (e *Eraser) replaceObject(ctx context.Context, kept *file, contents []upload.Content) error {
	if err := e.upload(ctx, kept); err != nil {
		return err
	}

	// If the answer to a multipart upload is lost, the client takes an object of the right size for the new one.
	isAmbiguous := func(c upload.Content) bool { return c.Bytes == kept.Bytes && c.SHA256 != kept.SHA256 }
	if !slices.ContainsFunc(contents, isAmbiguous) {
		return nil
	}
	stored, err := e.download(ctx, kept.key, []upload.Content{kept.Content})
	if stored != nil {
		stored.close()
	}
	return err
}
