package tabletest

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"
)

// File is a data file of a snapshot.
type File struct {
	Key, Day string
	// Columns has the names of the typed columns, from the manifest of an object's window or from the JSON
	// file of a compacted file. audit.Verify compares both with the cells.
	Columns []string
}

type column struct{ Name string }

// Snapshots returns the data files of each snapshot in a metadata file, oldest first.
func Snapshots(b Bucket, metadataKey string) (snapshots [][]File, _ error) {
	c := newChecker(b)
	m, err := c.readMetadata(metadataKey)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", metadataKey, err)
	}

	columns := map[string][]column{} // by key
	for k := range m.Snapshots[len(m.Snapshots)-1].number("queen.k") {
		if w := c.window(fmt.Sprintf("%s%010d.json", m.windows, k+1)); w != nil {
			for _, o := range w.Objects {
				columns[o.Key] = w.Columns
			}
		}
	}

	known := map[string]File{}
	for _, s := range m.Snapshots {
		live, _, err := c.readEntries(s.List)
		if err != nil {
			return nil, err
		}

		var files []File
		for _, e := range live {
			key := keyOf(e.File.Path)
			if _, found := known[key]; !found {
				known[key] = c.describe(e, columns[key])
			}
			files = append(files, known[key])
		}
		snapshots = append(snapshots, files)
	}
	return snapshots, nil
}

func (c checker) describe(e entry, ofWindow []column) File {
	f := File{Key: keyOf(e.File.Path), Day: date(e.File.Partition.Day.UnixMicro())}
	var compacted struct{ Columns []column }
	if path.Ext(f.Key) == ".pq" {
		text, _ := c.bucket.Object(strings.TrimSuffix(f.Key, ".pq") + ".json")
		_ = json.Unmarshal(text, &compacted) // a file without its JSON file has no columns
	}
	for _, column := range slices.Concat(ofWindow, compacted.Columns) {
		f.Columns = append(f.Columns, column.Name)
	}
	return f
}

// CheckFilled returns an error if the current snapshot in a metadata file lists a file that lacks one of
// the columns. It ignores the days before from.
func CheckFilled(b Bucket, metadataKey, from string, columns []string) error {
	snapshots, err := Snapshots(b, metadataKey)
	if err != nil {
		return err
	}
	for _, f := range snapshots[len(snapshots)-1] {
		for _, name := range columns {
			if f.Day >= from && !slices.Contains(f.Columns, name) {
				return fmt.Errorf("%s lists %s, which lacks the column %s", metadataKey, f.Key, name)
			}
		}
	}
	return nil
}

// CurrentFiles returns the keys of the data files that a reader of a table gets through version-hint.text.
func CurrentFiles(b Bucket, table string) (keys []string, _ error) {
	for _, key := range b.Keys() {
		if !strings.HasSuffix(key, "/"+table+"/metadata/version-hint.text") {
			continue
		}

		hint, _ := b.Object(key)
		text, _ := b.Object(fmt.Sprintf("%s/v%s.metadata.json", path.Dir(key), hint))
		var m struct{ Snapshots []snapshot }
		if err := json.Unmarshal(text, &m); err != nil {
			return nil, err
		}

		live, _, err := newChecker(b).readEntries(m.Snapshots[len(m.Snapshots)-1].List)
		for _, e := range live {
			keys = append(keys, keyOf(e.File.Path))
		}
		return keys, err
	}
	return nil, fmt.Errorf("the bucket has no table %s", table)
}
