package lake

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"queen/internal/base/jsonstream"
	"queen/stages/record"
	"queen/stages/typed"
)

// maxManifestValue limits one object, lost range, column or other value of a manifest, in bytes. An
// object with the longest key and partition name has less than 11 KB, even if every byte is escaped.
const maxManifestValue = 16 << 10

// ParseManifest reads a manifest. It ignores unknown fields, so that a newer sink can add fields
// without breaking the commands that read a lake. The caller must check the result.
func ParseManifest(text []byte) (Manifest, error) {
	var p manifestParser
	err := p.parse(bytes.NewReader(text))
	return p.manifest, err
}

// ReadManifest reads a manifest, and fails with a Damage unless it is valid. A broker calls it, so
// it stops at the first invalid entry, and keeps only valid entries in memory.
func (r *Reader) ReadManifest(ctx context.Context, key string) (Manifest, error) {
	body, err := r.Store.Open(ctx, key)
	if err != nil {
		return Manifest{}, fmt.Errorf("read %s: %w", key, err)
	}
	defer body.Close()

	at := r.options.ParseKey(key)
	p := manifestParser{isStrict: true, owns: func(object string) bool {
		named := r.options.ParseKey(object)
		return strings.HasPrefix(object, r.options.Prefix+"/") && named.tenant == at.tenant && named.queue == at.queue
	}}
	stored := &download{from: body}
	if err = p.parse(io.LimitReader(stored, maxManifest)); err != nil {
		// A short response that breaks off, such as the error page of a proxy, shows no damage.
		_, _ = io.CopyN(io.Discard, stored, maxManifestValue)
	} else {
		err = findings(p.manifest.Check(at)).err()
	}

	switch {
	case stored.err != nil:
		return Manifest{}, fmt.Errorf("read %s: %w", key, stored.err)
	case err != nil:
		return p.manifest, Damagef(key, "%.500s", err)
	}
	return p.manifest, nil
}

// err returns the first few findings as an error, or nil.
func (f findings) err() error {
	const maxShown = 5
	if len(f) == 0 {
		return nil
	}
	return invalidError(strings.Join(f[:min(len(f), maxShown)], "; "))
}

// invalidError is about a manifest that has the right form, but wrong values.
type invalidError string

func (e invalidError) Error() string { return string(e) }

// manifestParser reads a manifest one value at a time.
type manifestParser struct {
	// isStrict makes the parser stop at the first entry with wrong values. An audit reports them
	// all.
	isStrict bool
	// owns reports whether the key of an object is within the manifest's queue. Only isStrict needs
	// it.
	owns func(key string) bool

	input    *jsonstream.Reader
	manifest Manifest
	erased   int64 // records in manifest.Erased
}

func (p *manifestParser) parse(text io.Reader) error {
	r, m := jsonstream.NewReader(text, maxManifestValue), &p.manifest
	p.input = r
	_, err := r.Fields(map[string]func() error{
		"sink":        r.Into(&m.Sink),
		"tenant":      r.Into(&m.Tenant),
		"queue":       r.Into(&m.Queue),
		"k":           r.Into(&m.K),
		"tStart":      r.Into(&m.Start),
		"tEnd":        r.Into(&m.End),
		"format":      r.Into(&m.Format),
		"compression": r.Into(&m.Compression),
		"layout":      r.Into(&m.Layout),
		"objects": func() error {
			m.Objects = []DataObject{}
			return r.List(p.readObject)
		},
		"records":    r.Into(&m.Records),
		"bytes":      r.Into(&m.Bytes),
		"partitions": r.Into(&m.Partitions),
		"minTs":      r.Into(&m.MinTS),
		"maxTs":      r.Into(&m.MaxTS),
		"lost": func() error {
			m.Lost = []LostRange{}
			return r.List(p.readLostRange)
		},
		"erased":       func() error { return r.List(p.readErased) },
		"columns":      func() error { return r.List(p.readColumn) },
		"lastColumnId": r.Into(&m.LastID),
		"dropped":      func() error { return r.List(p.readDropped) },
		"writer":       r.Into(&m.Writer),
		"committedAt":  r.Into(&m.CommittedAt),
	})
	if err == nil {
		err = r.End()
	}

	switch {
	case errors.As(err, new(invalidError)):
		return err
	case err != nil:
		return fmt.Errorf("is not a manifest: %w", err)
	case m.Objects == nil || m.Lost == nil:
		return errors.New("is not a manifest: objects and lost are lists, never missing or null")
	}
	return nil
}

func (p *manifestParser) readObject(i int) error {
	var o DataObject
	err := p.input.Decode(&o)
	switch {
	case err != nil:
		return fmt.Errorf("object %d: %w", i, err)
	case o.Key == "":
		return fmt.Errorf("object %d has no key", i)
	case (o.Partition == nil) != (o.First == nil) || (o.First == nil) != (o.Last == nil):
		return fmt.Errorf("object %d needs all or none of partition, firstOffset and lastOffset", i)
	case len(o.Earlier) > maxEarlier:
		return fmt.Errorf("object %d has more than %d earlier contents", i, maxEarlier)
	}

	p.manifest.Objects = append(p.manifest.Objects, o)
	if !p.isStrict {
		return nil
	}
	var bad findings
	p.manifest.checkObject(i, &bad)
	bad.want(i == 0 || o.Partition != nil, "lists several objects; a merged window has one")
	// A reader of one queue must never get the records of another.
	bad.want(p.owns(o.Key), "names the object %.300q, which is outside of its queue", o.Key)
	return bad.err()
}

func (p *manifestParser) readLostRange(i int) error {
	var v struct {
		Partition *string
		From, To  *int64
	}
	if err := p.input.Decode(&v); err != nil {
		return fmt.Errorf("lost range %d: %w", i, err)
	}
	if v.Partition == nil || v.From == nil || v.To == nil {
		return fmt.Errorf("lost range %d needs partition, from and to", i)
	}

	l := LostRange{Partition: *v.Partition, From: *v.From, To: *v.To}
	p.manifest.Lost = append(p.manifest.Lost, l)
	var bad findings
	if p.isStrict {
		l.check(&bad)
	}
	return bad.err()
}

// readErased is always strict, because a reader that searched a list in the wrong order would return erased records.
func (p *manifestParser) readErased(i int) error {
	var v struct {
		Partition *string
		TS        *record.Micros
		From, To  *int64
	}
	if err := p.input.Decode(&v); err != nil {
		return fmt.Errorf("erased range %d: %w", i, err)
	}
	if v.Partition == nil || v.TS == nil || v.From == nil || v.To == nil {
		return fmt.Errorf("erased range %d needs partition, ts, from and to", i)
	}

	run := record.Run{Partition: *v.Partition, TS: *v.TS, From: *v.From, To: *v.To}
	if run.From < 0 || run.To < run.From || run.To >= math.MaxInt64-p.erased {
		return fmt.Errorf("erased range %d has the offsets %d to %d", i, run.From, run.To)
	}
	before := Row{Partition: run.Partition, TS: run.TS, Offset: run.From - 1}
	if i > 0 && compareEnd(p.manifest.Erased[i-1], before) >= 0 {
		return fmt.Errorf("erased range %d overlaps, adjoins or precedes the range before it", i)
	}

	p.erased += run.To - run.From + 1
	p.manifest.Erased = append(p.manifest.Erased, run)
	return nil
}

func (p *manifestParser) readColumn(i int) error {
	if i == typed.MaxColumns {
		return fmt.Errorf("it lists more than %d columns", typed.MaxColumns)
	}
	var c Column
	if err := p.input.Decode(&c); err != nil {
		return fmt.Errorf("column %d: %w", i, err)
	}

	p.manifest.Columns = append(p.manifest.Columns, c)
	if err := c.Check(); err != nil && p.isStrict {
		return invalidError(err.Error())
	}
	return nil
}

func (p *manifestParser) readDropped(int) (err error) {
	var c typed.Column
	if err = p.input.Decode(&c); err == nil {
		p.manifest.Dropped, err = typed.AppendDropped(p.manifest.Dropped, c)
	}
	return err
}
