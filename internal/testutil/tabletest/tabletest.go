// Package tabletest checks the Iceberg tables in a bucket as a reader sees them. It shares no code
// with the writer, and checks every version that was ever written, not only the published one.
package tabletest

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/avro"
	"github.com/twmb/avro/ocf"

	"queen/stages/record"
)

// Bucket gives access to the objects of a bucket. *fakes3.Server implements Bucket.
type Bucket interface {
	Keys() []string
	Object(key string) (data []byte, found bool)
}

// Dir is a bucket whose objects are the files below a directory.
type Dir string

// Keys implements Bucket.
func (d Dir) Keys() (keys []string) {
	_ = fs.WalkDir(os.DirFS(string(d)), ".", func(key string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			keys = append(keys, key)
		}
		// Ignore errors, because the server's temporary files may vanish during the walk.
		return nil
	})
	return keys
}

// Object implements Bucket.
func (d Dir) Object(key string) ([]byte, bool) {
	data, err := os.ReadFile(filepath.Join(string(d), key))
	return data, err == nil
}

// Head is the version of a table that the file version-hint.text names.
type Head struct {
	Version int64
	K       uint64
	Records int64
}

// Check checks all tables, and returns their heads by queue. Every snapshot of every metadata file
// must list exactly the objects of the windows 1 to k, each object once, where k is the snapshot's
// property queen.k. A window must be left out if it is not Parquet, if it spans two days, or if its
// day was dropped. A compacted file counts as the objects that it replaces. If a snapshot lists
// files as deleted, they must be exactly those files of its parent that it no longer has.
//
// A snapshot may be from before or after an erasure. So it may list an object with any content that the manifest
// names, may count the erased records or not, and may leave out an object whose records are all erased.
func Check(b Bucket) (map[string]Head, error) {
	c := newChecker(b)
	heads := map[string]Head{}
	for _, key := range b.Keys() {
		if !strings.Contains(key, "/_queen/iceberg/") {
			continue
		}

		isHint := path.Base(key) == "version-hint.text"
		if isHint {
			hint, _ := b.Object(key)
			key = fmt.Sprintf("%s/v%s.metadata.json", path.Dir(key), hint)
		}
		if strings.HasSuffix(key, ".metadata.json") {
			queue, head, problem := c.checkMetadata(key)
			if problem != nil {
				return nil, fmt.Errorf("%s: %w", key, problem)
			}
			if isHint {
				heads[queue] = head
			}
		}
	}
	return heads, nil
}

type checker struct {
	bucket  Bucket
	checked map[string]bool    // the snapshots that were checked already, formatted as text
	windows map[string]*window // by key; nil if there is no such manifest
	entries map[string][]entry // by the URL of a manifest file
}

func newChecker(b Bucket) checker {
	return checker{bucket: b, checked: map[string]bool{}, windows: map[string]*window{}, entries: map[string][]entry{}}
}

type metadata struct {
	Properties map[string]string
	Current    int64 `json:"current-snapshot-id"`
	Snapshots  []snapshot

	windows string // what precedes the number in the keys of the queue's manifests
}

type snapshot struct {
	ID      int64             `json:"snapshot-id"`
	Parent  int64             `json:"parent-snapshot-id"`
	List    string            `json:"manifest-list"`
	Summary map[string]string `json:"summary"`
}

type window struct {
	Format       string
	Records      int64
	MinTS, MaxTS int64
	Columns      []column
	Objects      []windowObject
	Erased       []record.Run
}

type content struct{ Bytes, Records int64 }

type windowObject struct {
	content
	Key       string
	Partition *string
	Earlier   []content
	Next      *content
}

// original is what a window says about one of its data objects.
type original struct {
	day             string
	contents        []content
	live, committed int64 // the records without and with the erased ones
}

// originals returns the objects of a window that were committed with records, by key.
func (w *window) originals() map[string]original {
	erased := map[string]int64{} // by partition
	for _, run := range w.Erased {
		erased[run.Partition] += run.To - run.From + 1
	}

	originals := map[string]original{}
	for _, o := range w.Objects {
		contents := append(slices.Clone(o.Earlier), o.content)
		if o.Next != nil {
			contents = append(contents, *o.Next)
		}
		committed := contents[0].Records
		live := committed - record.Runs(w.Erased).Records()
		if o.Partition != nil {
			live = committed - erased[*o.Partition]
		}
		if committed > 0 {
			originals[o.Key] = original{day: date(w.MinTS), contents: contents, live: live, committed: committed}
		}
	}
	return originals
}

// These schemas have only the fields that the checks read.
var (
	listSchema = avro.MustParse(`{"type":"record","name":"manifest_file","fields":[
		{"name":"manifest_path","type":"string"},{"name":"manifest_length","type":"long"}]}`)
	entrySchema = avro.MustParse(`{"type":"record","name":"manifest_entry","fields":[
		{"name":"status","type":"int"},{"name":"snapshot_id","type":["null","long"]},
		{"name":"data_file","type":{"type":"record","name":"r2","fields":[
			{"name":"file_path","type":"string"},
			{"name":"partition","type":{"type":"record","name":"r102","fields":[
				{"name":"ts_day","type":["null",{"type":"int","logicalType":"date"}]}]}},
			{"name":"record_count","type":"long"},{"name":"file_size_in_bytes","type":"long"}]}}]}`)
)

const statusDeleted = 2

type entry struct {
	Status   int32 `avro:"status"`
	Snapshot int64 `avro:"snapshot_id"`
	File     struct {
		Path      string `avro:"file_path"`
		Partition struct {
			Day time.Time `avro:"ts_day"`
		} `avro:"partition"`
		Records int64 `avro:"record_count"`
		Bytes   int64 `avro:"file_size_in_bytes"`
	} `avro:"data_file"`
}

// object is what a table says about a data file.
type object struct {
	day            string
	bytes, records int64
}

func (c checker) readMetadata(key string) (m metadata, _ error) {
	text, _ := c.bucket.Object(key)
	if err := json.Unmarshal(text, &m); err != nil {
		return m, err
	}

	prefix, _, _ := strings.Cut(key, "/_queen/iceberg/")
	m.windows = fmt.Sprintf("%s/_queen/tenant=%s/queue=%s/windows/",
		prefix, m.Properties["queen.tenant"], record.EscapeName(m.Properties["queen.queue"]))
	return m, nil
}

func (c checker) checkMetadata(key string) (queue string, head Head, err error) {
	m, err := c.readMetadata(key)
	if err != nil {
		return "", head, err
	}

	for i, s := range m.Snapshots {
		if s.ID == m.Current {
			head = Head{Version: s.ID, K: uint64(s.number("queen.k")), Records: s.number("total-records")}
		}
		if id := fmt.Sprint(s); !c.checked[id] {
			c.checked[id] = true
			err := c.checkSnapshot(s, m.windows)
			if err == nil && i > 0 && m.Snapshots[i-1].ID == s.Parent {
				err = c.checkDeleted(s, m.Snapshots[i-1])
			}
			if err != nil {
				return "", head, fmt.Errorf("snapshot %d: %w", s.ID, err)
			}
		}
	}

	if head.Version == 0 {
		return "", head, errors.New("no current snapshot")
	}
	return m.Properties["queen.queue"], head, nil
}

func (s snapshot) number(name string) int64 {
	n, _ := strconv.ParseInt(s.Summary[name], 10, 64)
	return n
}

func (c checker) checkSnapshot(s snapshot, windows string) error {
	want := map[string]original{}
	counts := map[string]int64{
		"total-records": 0, "queen.excluded-records": 0, "queen.dropped-records": 0, "queen.missing-windows": 0,
	}

	erased := map[string]int64{} // by how much each count may be lower

	var leading int64 // windows before the first manifest
	for k := range s.number("queen.k") {
		w := c.window(fmt.Sprintf("%s%010d.json", windows, k+1))
		switch {
		case w == nil:
			counts["queen.missing-windows"]++
			if leading == k {
				leading++
			}
		case w.Format != "parquet" || date(w.MinTS) != date(w.MaxTS):
			counts["queen.excluded-records"] += w.Records
			erased["queen.excluded-records"] += record.Runs(w.Erased).Records()
		case date(w.MinTS) < s.Summary["queen.dropped-before"]:
			counts["queen.dropped-records"] += w.Records
			erased["queen.dropped-records"] += record.Runs(w.Erased).Records()
		default:
			maps.Copy(want, w.originals())
		}
	}

	records, err := c.checkObjects(s.List, want)
	if err != nil {
		return err
	}
	counts["total-records"] = records

	// Windows that were replaced by mirroring the queue again do not count as missing.
	replaced := counts["queen.missing-windows"] - s.number("queen.missing-windows")
	counts["queen.missing-windows"] -= min(max(replaced, 0), leading)
	for name := range counts {
		if n := s.number(name); n > counts[name] || n < counts[name]-erased[name] {
			return fmt.Errorf("%s is %d, want %d", name, s.number(name), counts[name])
		}
	}
	return nil
}

// readEntries returns the entries of all manifest files of a manifest list.
func (c checker) readEntries(list string) (live, deleted []entry, _ error) {
	type manifest struct {
		Path   string `avro:"manifest_path"`
		Length int    `avro:"manifest_length"`
	}
	manifests, err := decode[manifest](c.bucket, list, listSchema)
	if err != nil {
		return nil, nil, err
	}

	for _, m := range manifests {
		if file, _ := c.bucket.Object(keyOf(m.Path)); len(file) != m.Length {
			return nil, nil, fmt.Errorf("%s has %d bytes, the list says %d", m.Path, len(file), m.Length)
		}
		if c.entries[m.Path] == nil {
			if c.entries[m.Path], err = decode[entry](c.bucket, m.Path, entrySchema); err != nil {
				return nil, nil, err
			}
		}

		for _, e := range c.entries[m.Path] {
			if e.Status == statusDeleted {
				deleted = append(deleted, e)
			} else {
				live = append(live, e)
			}
		}
	}
	return live, deleted, nil
}

// checkDeleted compares the files that a snapshot lists as deleted with those that it has removed.
// Before cluster version 9, a snapshot lists none.
func (c checker) checkDeleted(s, parent snapshot) error {
	live, deleted, err := c.readEntries(s.List)
	if err != nil || len(deleted) == 0 {
		return err
	}
	before, _, err := c.readEntries(parent.List)
	if err != nil {
		return err
	}

	removed := map[string]entry{}
	for _, e := range before {
		removed[e.File.Path] = e
	}
	for _, e := range live {
		delete(removed, e.File.Path)
	}
	for _, e := range deleted {
		if e.Snapshot != s.ID || e.File != removed[e.File.Path].File {
			return fmt.Errorf("lists %+v as deleted, but has not removed that file", e)
		}
		delete(removed, e.File.Path)
	}
	for path := range removed {
		return fmt.Errorf("has removed %s, but does not list it as deleted", path)
	}
	return nil
}

// checkObjects compares the objects of a manifest list with want, and removes each matching object
// from want. It returns the number of listed records.
func (c checker) checkObjects(list string, want map[string]original) (records int64, _ error) {
	live, _, err := c.readEntries(list)
	if err != nil {
		return 0, err
	}

	for _, e := range live {
		key := keyOf(e.File.Path)
		got := object{day: date(e.File.Partition.Day.UnixMicro()), bytes: e.File.Bytes, records: e.File.Records}
		records += got.records
		if path.Ext(key) == ".pq" && e.Status <= 1 {
			if err := c.checkCompacted(key, got, want); err != nil {
				return 0, fmt.Errorf("compacted file %s: %w", key, err)
			}
			continue
		}

		isNamed := slices.Contains(want[key].contents, content{Bytes: got.bytes, Records: got.records})
		if !isNamed || got.day != want[key].day || e.Status > 1 {
			return 0, fmt.Errorf("%s is listed twice, is in no such window, or is not %+v", key, got)
		}
		delete(want, key)
	}

	for key, o := range want {
		if o.live > 0 {
			return 0, fmt.Errorf("%s is not listed", key)
		}
	}
	return records, nil
}

// checkCompacted compares a compacted file with the JSON file beside it, and removes the objects
// that it replaces from want. It does not read the records; audit.Verify does.
func (c checker) checkCompacted(key string, got object, want map[string]original) error {
	var manifest struct {
		SHA256   string
		Replaces []struct {
			Key     string
			Records int64
		}
	}
	text, _ := c.bucket.Object(strings.TrimSuffix(key, ".pq") + ".json")
	if err := json.Unmarshal(text, &manifest); err != nil {
		return err
	}

	data, _ := c.bucket.Object(key)
	if int64(len(data)) != got.bytes || fmt.Sprintf("%x", sha256.Sum256(data)) != manifest.SHA256 {
		return errors.New("is missing, or has another size or hash")
	}

	var records int64
	for _, o := range manifest.Replaces {
		w := want[o.Key]
		if w.day != got.day {
			return fmt.Errorf("%s is listed twice, is in no such window, or is not of %s", o.Key, got.day)
		}
		if o.Records < w.live || o.Records > w.committed {
			return fmt.Errorf("has %d records of %s, which has %d of %d", o.Records, o.Key, w.live, w.committed)
		}
		records += o.Records
		delete(want, o.Key)
	}
	if records != got.records {
		return fmt.Errorf("has %d records, its originals have %d", got.records, records)
	}
	return nil
}

func (c checker) window(key string) *window {
	w, cached := c.windows[key]
	if !cached {
		text, _ := c.bucket.Object(key)
		_ = json.Unmarshal(text, &w) // without a manifest, w stays nil
		c.windows[key] = w
	}
	return w
}

func date(micros int64) string { return time.UnixMicro(micros).UTC().Format(time.DateOnly) }

func keyOf(url string) string {
	_, key, _ := strings.Cut(strings.TrimPrefix(url, "s3://"), "/")
	return key
}

// decode returns the records of an Avro file.
func decode[T any](b Bucket, url string, schema *avro.Schema) (records []T, err error) {
	file, _ := b.Object(keyOf(url))
	r, err := ocf.NewReader(bytes.NewReader(file), ocf.WithReaderSchema(schema))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", url, err)
	}
	defer r.Close()

	for {
		var v T
		if err := r.Decode(&v); errors.Is(err, io.EOF) {
			return records, nil
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", url, err)
		}
		records = append(records, v)
	}
}
