package lake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"reflect"
	"slices"
	"strings"

	"queen/internal/base/jsontext"
	"queen/internal/lake/parquetfile"
	"queen/stages/record"
)

// This file matches a data object with its manifest. The two are read one after the other, and an erasure may
// overwrite both in between. So every reader follows three rules:
//   - It accepts each content that the manifest names.
//   - It skips the rows in Manifest.Erased, whichever content it has got.
//   - Before it calls another content damaged, it reads the manifest again (Manifest.Refresh).

// Refresh reads the manifest again, and takes over what an erasure has changed since. m may lack some of the window's
// objects. If the manifest is now missing, invalid or of another window, m stays as it is.
func (m *Manifest) Refresh(ctx context.Context, store Store) (hasChanged bool, _ error) {
	if len(m.Objects) == 0 {
		return false, nil
	}
	q := &QueueKeys{Tenant: m.Tenant, Queue: m.Queue}
	objectKey := m.Objects[0].Key
	prefix := objectKey[:max(strings.LastIndex(objectKey, "/"+q.String()+"/"), 0)]
	r := NewReader(withoutReadAhead(store), Options{Prefix: prefix})

	fresh, err := r.ReadManifest(ctx, r.ManifestKey(q, m.K))
	switch {
	case IsNotFound(err) || errors.As(err, new(Damage)):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("%w: %w", ErrStore, err)
	case fresh.End != m.End || fresh.Records != m.Records || len(fresh.Columns) != len(m.Columns):
		return false, nil
	}

	byKey := make(map[string]DataObject, len(fresh.Objects))
	for _, o := range fresh.Objects {
		byKey[o.Key] = o
	}
	hasChanged = !slices.Equal(m.Erased, fresh.Erased)
	for i, o := range m.Objects {
		if now, found := byKey[o.Key]; found && !reflect.DeepEqual(o, now) {
			m.Objects[i] = now
			hasChanged = true
		}
	}
	m.Erased = fresh.Erased
	m.Columns = fresh.Columns
	return hasChanged, nil
}

// checkHash fails unless the manifest names the hash that a download of object i had. It may refresh m.
func (m *Manifest) checkHash(ctx context.Context, store Store, i int, sum string) error {
	if _, isNamed := m.Objects[i].Content(sum); !isNamed {
		if _, err := m.Refresh(ctx, store); err != nil {
			return err
		}
	}
	return m.Objects[i].checkHash(sum)
}

func (o DataObject) checkHash(sum string) error {
	if _, isNamed := o.Content(sum); !isNamed {
		return fmt.Errorf("sha256 is %s, its manifest says %s", sum, o.SHA256)
	}
	return nil
}

// Copy is a data object in a temporary file. The caller must close it.
type Copy struct {
	*parquetfile.SpoolFile
	SHA256 string
}

// Download copies object i to a temporary file in dir, or in the system's directory if dir is "". It reads at most
// extra bytes more than the object should have. The caller must check the hash.
//
// Download may refresh m. If the copy has an earlier content, the bucket had that content after it had the manifest.
func (m *Manifest) Download(ctx context.Context, store Store, i int, dir string, extra int64) (Copy, error) {
	o := m.Objects[i]
	c, err := spool(ctx, store, o.Key, dir, o.MaxBytes()+extra)
	_, isNamed := o.Content(c.SHA256)
	if err != nil || (isNamed && !o.IsOutdated(c.SHA256)) || m.hasDamagedObject {
		return c, err
	}

	hasChanged, err := m.Refresh(ctx, store)
	if err == nil && !hasChanged && !isNamed {
		m.hasDamagedObject = true
		return c, nil
	}
	c.Close()
	if err != nil {
		return Copy{}, err
	}
	return spool(ctx, withoutReadAhead(store), o.Key, dir, m.Objects[i].MaxBytes()+extra)
}

// spool copies up to limit bytes of an object to a temporary file in dir.
func spool(ctx context.Context, store Store, key, dir string, limit int64) (Copy, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return Copy{}, fmt.Errorf("%w: %w", ErrStore, err)
	}
	defer body.Close()
	sum := sha256.New()
	file, err := parquetfile.SpoolIn(dir, io.TeeReader(io.LimitReader(body, limit), sum))
	if err != nil { // an error of the store or of this machine's disk, not a problem of the lake
		return Copy{}, fmt.Errorf("%w: read %s: %w", ErrStore, key, err)
	}
	return Copy{SpoolFile: file, SHA256: hex.EncodeToString(sum.Sum(nil))}, nil
}

// Visitor receives the content of a window, ordered by partition and then by time.
type Visitor struct {
	Row  func(Row) error        // gets each record that is not erased
	Hole func(record.Run) error // gets the erased records, at their places among the others
}

// ReadObjects reads the objects of a valid manifest, and may refresh m. Each object is first downloaded to dir and
// checked against its hash, so no record of a corrupt object is passed on. The error is a Damage if an object was
// downloaded completely, but is not what the manifest describes. An error of the visitor is returned unwrapped.
func ReadObjects(ctx context.Context, store Store, m *Manifest, dir string, v Visitor) error {
	var visitErr error
	noting := Visitor{
		Row: func(row Row) error {
			visitErr = v.Row(row)
			return visitErr
		},
		Hole: func(run record.Run) error {
			visitErr = v.Hole(run)
			return visitErr
		},
	}

	for i, object := range m.Objects {
		err := readObject(ctx, store, m, i, dir, noting)
		switch {
		case err == nil:
		case visitErr != nil:
			return visitErr
		case ctx.Err() != nil || errors.Is(err, ErrStore) || errors.As(err, new(*fs.PathError)): // the temporary file
			return fmt.Errorf("%s: %w", object.Key, cmp.Or(ctx.Err(), err))
		default:
			return Damagef(object.Key, "%.500s", err)
		}
	}
	return nil
}

func readObject(ctx context.Context, store Store, m *Manifest, i int, dir string, v Visitor) error {
	if m.isFullyErased(m.Objects[i]) {
		return NewMerger(m.Erased.In(m.Objects[i]), v).Finish()
	}

	c, err := m.Download(ctx, store, i, dir, 1) // one more byte changes the hash
	if err != nil {
		return err
	}
	defer c.Close()
	if err := m.Objects[i].checkHash(c.SHA256); err != nil {
		return err
	}

	merger := NewMerger(m.Erased.In(m.Objects[i]), v)
	add := func(_ int64, row Row) error { return cmp.Or(ctx.Err(), merger.Add(row)) }
	if m.Format == "parquet" {
		rows := func(f *parquetfile.File) iter.Seq2[parquetfile.Row, error] {
			f.IsJSON = jsontext.Valid
			return f.Rows()
		}
		_, err = c.ReadParquet(ctx, m, rows, add)
	} else {
		lines := lineParser{isJSON: jsontext.Valid}
		err = lines.readJSONL(io.NewSectionReader(c, 0, c.Size), m.Compression, add)
	}
	if err != nil {
		return err
	}
	return merger.Finish()
}

// Merger passes the rows and the holes of an object to a Visitor, in the order in which they were committed.
type Merger struct {
	holes   Holes // that the visitor has yet to get
	visitor Visitor
}

// NewMerger returns a Merger for an object with these holes. The caller must call Finish after the last row.
func NewMerger(holes Holes, v Visitor) *Merger { return &Merger{holes: holes, visitor: v} }

// Add passes on the holes before a row, and then the row, unless it is erased.
func (m *Merger) Add(row Row) error {
	for len(m.holes) > 0 && compareEnd(m.holes[0], row) < 0 {
		if err := m.passHole(); err != nil {
			return err
		}
	}
	if len(m.holes) > 0 && m.holes[:1].Has(row) {
		return nil
	}
	return m.visitor.Row(row)
}

// Finish passes on the holes after the last row.
func (m *Merger) Finish() (err error) {
	for len(m.holes) > 0 && err == nil {
		err = m.passHole()
	}
	return err
}

func (m *Merger) passHole() error {
	run := m.holes[0]
	m.holes = m.holes[1:]
	return m.visitor.Hole(run)
}
