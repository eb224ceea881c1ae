// Package erasetest checks what erasures have left in a bucket, for the simulation and the chaos suite. Queen's own
// readers skip the records that a manifest lists as erased. This package reads the files as a query engine does, and
// so sees every row.
package erasetest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync"

	"queen/internal/lake"
	"queen/internal/lake/parquetfile"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
)

// Name returns the name of a record.
func Name(row lake.Row) record.Run {
	return record.Run{Partition: row.Partition, TS: row.TS, From: row.Offset, To: row.Offset}
}

// Names returns the names of some records.
func Names(rows []lake.Row) record.Runs {
	var names []record.Run
	for _, row := range rows {
		names = append(names, Name(row))
	}
	return record.NewRuns(names)
}

// Erased has the records that an operator has named.
type Erased struct {
	MayBeGone record.Runs // their erasure may have begun
	Gone      record.Runs // their erasure is done; a part of MayBeGone
}

// Compare returns an error unless rows has each committed record once and unchanged, apart from the erased ones.
func (e Erased) Compare(rows, committed []lake.Row) error {
	missing := make(map[record.Run]lake.Row, len(committed))
	for _, row := range committed {
		missing[Name(row)] = row
	}

	for _, row := range rows {
		want, isExpected := missing[Name(row)]
		switch {
		case e.Gone.Has(row.Partition, row.TS, row.Offset):
			return fmt.Errorf("has an erased record: %+v", Name(row))
		case !isExpected:
			return fmt.Errorf("has a record twice, or one that was not committed: %+v", Name(row))
		case row.TxID != want.TxID || !bytes.Equal(row.Payload, want.Payload):
			return fmt.Errorf("has a changed record: %+v is %q %s, want %q %s",
				Name(row), row.TxID, row.Payload, want.TxID, want.Payload)
		}
		delete(missing, Name(row))
	}

	for name, row := range missing {
		if !e.MayBeGone.Has(row.Partition, row.TS, row.Offset) {
			return fmt.Errorf("lacks a record that no erasure names: %+v", name)
		}
	}
	return nil
}

// Reader reads data files, and decodes each content only once. The zero value is ready, and safe for concurrent use.
type Reader struct {
	rows  sync.Map // []lake.Row, by the SHA-256 of a file
	files sync.Map // []string, by the URL of a manifest list
}

// Rows returns the rows of a data object or a compacted file. The caller must not change them. If the file does not
// exist, the error is fs.ErrNotExist.
func (r *Reader) Rows(b tabletest.Bucket, key, compression string) ([]lake.Row, error) {
	data, found := b.Object(key)
	if !found {
		return nil, fmt.Errorf("%s: %w", key, fs.ErrNotExist)
	}
	sum := sha256.Sum256(data)
	if rows, isKnown := r.rows.Load(sum); isKnown {
		return rows.([]lake.Row), nil
	}

	decode := decodeParquet
	if strings.Contains(path.Base(key), ".jsonl") {
		decode = decodeJSONL
	}
	rows, err := decode(data, compression)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	r.rows.Store(sum, rows)
	return rows, nil
}

func decodeJSONL(data []byte, compression string) (rows []lake.Row, _ error) {
	err := lake.ReadJSONL(bytes.NewReader(data), compression, func(_ int64, row lake.Row) error {
		row.Payload = bytes.Clone(row.Payload)
		rows = append(rows, row)
		return nil
	})
	return rows, err
}

func decodeParquet(data []byte, compression string) (rows []lake.Row, _ error) {
	f, err := parquetfile.Open(bytes.NewReader(data), int64(len(data)), compression)
	if err != nil {
		return nil, err
	}
	for r, err := range f.Rows() {
		if err != nil {
			return nil, err
		}
		rows = append(rows, lake.Row{
			Partition: r.Partition, Offset: r.Offset, TxID: r.TxID, TS: r.TS, Payload: bytes.Clone(r.Payload),
		})
	}
	return rows, nil
}

// WindowRows returns the rows of a window's objects.
func (r *Reader) WindowRows(b tabletest.Bucket, m *lake.Manifest) (rows []lake.Row, _ error) {
	for _, o := range m.Objects {
		inObject, err := r.Rows(b, o.Key, m.Compression)
		if err != nil {
			return nil, err
		}
		rows = append(rows, inObject...)
	}
	return rows, nil
}

// Table is the current snapshot of a table version.
type Table struct {
	Rows          []lake.Row
	K             uint64 // its last window
	DroppedBefore string // a date, or ""
}

// HasDay reports whether the table has not dropped the day of a timestamp.
func (t Table) HasDay(ts record.Micros) bool { return lake.DayOf(ts, false) >= t.DroppedBefore }

// Table reads the current snapshot of a metadata file, whose data files must all have one compression. It fails if
// they have more or fewer rows than the snapshot says, as they do once an erasure has overwritten one of them.
func (r *Reader) Table(b tabletest.Bucket, metadataKey, compression string) (t Table, _ error) {
	text, found := b.Object(metadataKey)
	if !found {
		return t, fmt.Errorf("%s: %w", metadataKey, fs.ErrNotExist)
	}
	var m struct {
		Snapshots []struct {
			List    string `json:"manifest-list"`
			Summary struct {
				K             uint64 `json:"queen.k,string"`
				Records       int    `json:"total-records,string"`
				DroppedBefore string `json:"queen.dropped-before"`
			}
		}
	}
	if err := json.Unmarshal(text, &m); err != nil || len(m.Snapshots) == 0 {
		return t, fmt.Errorf("%s: %w", metadataKey, cmp.Or(err, errors.New("no snapshot")))
	}

	current := m.Snapshots[len(m.Snapshots)-1]
	keys, err := r.listedFiles(b, metadataKey, current.List)
	if err != nil {
		return t, err
	}
	t = Table{K: current.Summary.K, DroppedBefore: current.Summary.DroppedBefore}
	for _, key := range keys {
		rows, err := r.Rows(b, key, compression)
		if err != nil {
			return t, err
		}
		t.Rows = append(t.Rows, rows...)
	}

	if len(t.Rows) != current.Summary.Records {
		return t, fmt.Errorf("%s lists %d records, but its files have %d",
			metadataKey, current.Summary.Records, len(t.Rows))
	}
	return t, nil
}

// listedFiles returns the keys of the data files of a metadata file's current snapshot, which has this manifest list.
func (r *Reader) listedFiles(b tabletest.Bucket, metadataKey, list string) ([]string, error) {
	if keys, isKnown := r.files.Load(list); isKnown {
		return keys.([]string), nil
	}

	directory, file := path.Split(metadataKey)
	version := strings.TrimSuffix(strings.TrimPrefix(file, "v"), ".metadata.json")
	hinted := hintedBucket{Bucket: b, hintKey: directory + lake.HintName, version: version}
	keys, err := tabletest.CurrentFiles(hinted, path.Base(path.Dir(path.Clean(directory))))
	if err == nil {
		r.files.Store(list, keys)
	}
	return keys, err
}

// hintedBucket lists only the hint of one table, and lets that hint name a version.
type hintedBucket struct {
	tabletest.Bucket
	hintKey, version string
}

func (b hintedBucket) Keys() []string { return []string{b.hintKey} }

func (b hintedBucket) Object(key string) ([]byte, bool) {
	if key == b.hintKey {
		return []byte(b.version), true
	}
	return b.Bucket.Object(key)
}
