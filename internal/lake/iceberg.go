package lake

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/avro"
	"github.com/twmb/avro/ocf"

	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/upload/s3client"
)

// This file reads the Iceberg tables of a lake (docs/iceberg.md). Both Iceberg and the sink use the
// word "manifest". Here, a "manifest file" is Iceberg's, and a plain "manifest" describes a window.

// TableFileKind is the kind of a table's file. A file refers only to files of the kinds that are
// declared after its own kind.
type TableFileKind uint8

// The kinds of a table's files.
const (
	HintFile      TableFileKind = iota // version-hint.text, glue-version.text
	MetadataFile                       // v<version>.metadata.json
	ListFile                           // snap-<version>-<table id>.avro
	ManifestFile                       // m-<version>-<n>-<table id>.avro
	CompactedFile                      // <day>-<version>-<table id>.pq, and the .json beside it
)

// The files that name a version.
const (
	HintName = "version-hint.text"
	pinName  = "glue-version.text" // AWS Glue names this version or a later one
)

// fillMarkerPrefix begins the name of a file that says from which day on the table was filled.
const fillMarkerPrefix = "fill-"

// tableFilePattern captures the tenant, the table's name and the version. The version is in one of
// four groups, which are in the order of TableFileKind, from MetadataFile to CompactedFile. The
// Avro files of earlier builds have no table id in their names.
var tableFilePattern = regexp.MustCompile(`^_queen/iceberg/([0-9a-f_]{36})/([a-z0-9_]+)/(?:metadata/(?:` +
	`(?:version-hint|glue-version|fill-[\d-]*)\.text|v([1-9]\d{0,17})\.metadata\.json|` +
	`(?:snap-([1-9]\d{0,17})|m-([1-9]\d{0,17})-\d+)(?:-[0-9a-f]{8})?\.avro)|` +
	`data/\d{4}-\d\d-\d\d-([1-9]\d{0,17})-[0-9a-f]{8}\.(?:pq|json))$`)

// TableFile is a listed file of a table.
type TableFile struct {
	Object
	Kind    TableFileKind
	Version int64 // the version that wrote the file; 0 for the hint
}

// TableKeys holds the keys that listing the store found for one table.
type TableKeys struct {
	Root         string // key prefix of the table, without a final slash
	Tenant, Name string
	Files        []TableFile
	// Manifests and Data hold the listed keys of the table's queue, including the keys of windows
	// that have partly expired.
	Manifests map[uint64]Object
	Data      map[string]Object
	Expired   uint64 // as in QueueKeys

	byKey map[string]Object // Files, once planFiles has been called
}

// tableSet maps the root key of a table to the table's files.
type tableSet map[string]*TableKeys

// add reports whether an object is a file of a table. If the options select that table, add also
// records the object in the set.
func (s tableSet) add(o Options, object Object) bool {
	m := tableFilePattern.FindStringSubmatch(strings.TrimPrefix(object.Key, o.Prefix+"/"))
	if m == nil {
		return false
	}
	tenant, name := strings.ReplaceAll(m[1], "_", "-"), m[2]
	if (o.Tenant != "" && tenant != o.Tenant) || (o.Queue != "" && name != sinkstate.TableName(o.Queue)) {
		return true
	}

	if strings.HasPrefix(path.Base(object.Key), fillMarkerPrefix) { // only the sink reads it, and gc keeps it
		return true
	}

	file := TableFile{Object: object}
	for i, digits := range m[3:] {
		if digits != "" {
			file.Kind = MetadataFile + TableFileKind(i)
			file.Version, _ = strconv.ParseInt(digits, 10, 64) // 18 digits fit
		}
	}

	root := o.Prefix + "/_queen/iceberg/" + m[1] + "/" + name
	if s[root] == nil {
		s[root] = &TableKeys{Root: root, Tenant: tenant, Name: name}
	}
	s[root].Files = append(s[root].Files, file)
	return true
}

func (s tableSet) sorted() []*TableKeys {
	return slices.SortedFunc(maps.Values(s), func(a, b *TableKeys) int { return strings.Compare(a.Root, b.Root) })
}

// ListTables lists the Iceberg tables of a lake, without listing data objects. It fails if the lake
// has no table.
func ListTables(ctx context.Context, store Store, o Options) ([]*TableKeys, error) {
	tables := tableSet{}
	for object, err := range store.List(ctx, o.Prefix+"/_queen/iceberg/") {
		if err != nil {
			return nil, err
		}
		tables.add(o, object)
	}
	if len(tables) == 0 {
		return nil, fmt.Errorf("no Iceberg table under %s/: check the prefix and the queue, "+
			"and that the sink runs with QUEEN_S3_ICEBERG=true", o.Prefix)
	}
	return tables.sorted(), nil
}

// FindTable returns the table of o.Queue without listing the store. Without o.Tenant, that is the
// table of the default tenant. Its only file is the metadata file that the version hint names.
func FindTable(ctx context.Context, store Store, o Options) (*TableKeys, error) {
	tenant, err := record.ParseTenantID(cmp.Or(o.Tenant, record.DefaultTenant.String()))
	if err != nil {
		return nil, err
	}
	t := &TableKeys{
		Root:   sinkstate.TableRoot(o.Prefix, tenant, o.Queue),
		Tenant: tenant.String(),
		Name:   sinkstate.TableName(o.Queue),
	}

	hint, err := readLimited(ctx, store, t.Key(HintName), maxTableFile)
	if err != nil {
		return nil, err
	}
	version, err := strconv.ParseInt(string(hint), 10, 64)
	if err != nil {
		return nil, Damagef(t.Key(HintName), "has %.30q, which is not a version", hint)
	}
	t.Files = []TableFile{{Object: Object{Key: t.MetadataKey(version)}, Kind: MetadataFile, Version: version}}
	return t, nil
}

// newestVersionWith returns the highest version whose metadata file satisfies match, or 0.
func (t *TableKeys) newestVersionWith(match func(TableFile) bool) (version int64) {
	for _, f := range t.Files {
		if f.Kind == MetadataFile && match(f) {
			version = max(version, f.Version)
		}
	}
	return version
}

// versionAt returns the version that was the newest at a time, or 0.
func (t *TableKeys) versionAt(at time.Time) int64 {
	return t.newestVersionWith(func(f TableFile) bool { return !f.Modified.After(at) })
}

// NewestVersion returns the highest version that has a metadata file, or 0.
func (t *TableKeys) NewestVersion() int64 {
	return t.newestVersionWith(func(TableFile) bool { return true })
}

// Key returns the key of a file in the table's metadata directory.
func (t *TableKeys) Key(name string) string { return t.Root + "/metadata/" + name }

// MetadataKey returns the key of a version's metadata file.
func (t *TableKeys) MetadataKey(version int64) string {
	return t.Key(fmt.Sprintf("v%d.metadata.json", version))
}

// CompactedSuffix ends the key of a compacted file.
const CompactedSuffix = ".pq"

// IsCompacted reports whether key names a compacted file of the table.
func (t *TableKeys) IsCompacted(key string) bool {
	return path.Ext(key) == CompactedSuffix && key == t.Root+"/data/"+path.Base(key)
}

// TableMetadata is a metadata file.
type TableMetadata struct {
	FormatVersion int           `json:"format-version"`
	Location      string        `json:"location"`
	UUID          string        `json:"table-uuid"`
	LastColumn    int           `json:"last-column-id"`
	CurrentSchema int           `json:"current-schema-id"`
	DefaultSpec   int           `json:"default-spec-id"`
	Schemas       []TableSchema `json:"schemas"`
	Specs         []struct {
		ID     int `json:"spec-id"`
		Fields []struct {
			Source    int `json:"source-id"`
			Transform string
		}
	} `json:"partition-specs"`
	Properties map[string]string `json:"properties"`
	Version    int64             `json:"current-snapshot-id"`
	Refs       struct {
		Main struct {
			ID int64 `json:"snapshot-id"`
		}
	} `json:"refs"`
	Snapshots []Snapshot `json:"snapshots"` // oldest first

	BucketURL string // s3://bucket/, according to Location
}

// TableSchema is one version of the columns of a table.
type TableSchema struct {
	ID     int `json:"schema-id"`
	Fields []TableField
}

// TableField is a column of a TableSchema.
type TableField struct {
	ID         int
	Name, Type string
	Required   bool
}

// Snapshot is the content of a table at one version.
type Snapshot struct {
	ID      int64             `json:"snapshot-id"` // equals the version that added the snapshot
	Parent  int64             `json:"parent-snapshot-id"`
	List    string            `json:"manifest-list"`
	Summary map[string]string `json:"summary"`
	Schema  int               `json:"schema-id"`
}

// Current returns the current snapshot.
func (m *TableMetadata) Current() Snapshot { return m.Snapshots[len(m.Snapshots)-1] }

// age returns the snapshot age with which a drop or a compaction was published. An append has none, and neither
// has a snapshot from before cluster version 12.
func (s Snapshot) age() (age time.Duration, isKnown bool) {
	ms, err := strconv.ParseUint(s.Summary["queen.snapshot-age-ms"], 10, 43) // fits a time.Duration
	return time.Duration(ms) * time.Millisecond, err == nil
}

// isErasure reports whether an erasure has published the snapshot.
func (s Snapshot) isErasure() bool { return s.Summary["operation"] == "overwrite" }

// OldestNeeded returns the last of some snapshots that had outlived its snapshot age at a time, or 0. Earlier
// snapshots are in the metadata only for streams, or because the table is idle, and gc may remove the compacted
// files that only they list.
func (t *TableKeys) OldestNeeded(snapshots []Snapshot, at time.Time) (id int64) {
	ages := map[int64]time.Duration{}
	for _, s := range snapshots {
		if age, isKnown := s.age(); isKnown {
			ages[s.ID] = age
		}
	}

	for _, f := range t.Files { // a snapshot becomes current just after its manifest list is written
		if age, isKnown := ages[f.Version]; isKnown && f.Kind == ListFile && !f.Modified.Add(age).After(at) {
			id = max(id, f.Version)
		}
	}
	return id
}

// Omissions describes the records that are in the lake but not in the snapshot, apart from dropped
// days. last is the queue's last window in the lake.
func (s Snapshot) Omissions(last uint64) (texts []string) {
	if k := s.Number("queen.k"); int64(last) > k {
		texts = append(texts,
			fmt.Sprintf("has windows up to %d of %d; the sink has not published the rest yet", k, last))
	}
	if n := s.Number("queen.excluded-records"); n > 0 {
		texts = append(texts, "leaves out "+human.Count(n, "record")+
			" of windows that are not Parquet or span days, or of objects that were missing")
	}
	if n := s.Number("queen.missing-windows"); n > 0 {
		texts = append(texts, "leaves out "+human.Count(n, "window")+" whose manifests were not in this lake")
	}
	return texts
}

// Number returns a numeric property of the snapshot's summary. It returns 0 if the property is
// missing, and -1 if it is invalid.
func (s Snapshot) Number(name string) int64 {
	n, err := strconv.ParseInt(cmp.Or(s.Summary[name], "0"), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// ListEntry describes a manifest file, in a manifest list.
type ListEntry struct {
	Path            string `avro:"manifest_path"`
	Length          int64  `avro:"manifest_length"`
	Content         int32  `avro:"content"` // 0: data
	AddedFiles      int64  `avro:"added_files_count"`
	ExistingFiles   int64  `avro:"existing_files_count"`
	DeletedFiles    int64  `avro:"deleted_files_count"`
	AddedRecords    int64  `avro:"added_rows_count"`
	ExistingRecords int64  `avro:"existing_rows_count"`
	DeletedRecords  int64  `avro:"deleted_rows_count"`
	Days            []struct {
		Lower []byte `avro:"lower_bound"`
		Upper []byte `avro:"upper_bound"`
	} `avro:"partitions"`
}

// StatusDeleted marks a FileEntry whose file is not in the snapshot: the snapshot has removed it.
const StatusDeleted = 2

// FileEntry describes a data object, in a manifest file.
type FileEntry struct {
	Status int32 `avro:"status"` // 0: existing, 1: added, or StatusDeleted
	File   struct {
		Content   int32  `avro:"content"` // 0: data
		Path      string `avro:"file_path"`
		Format    string `avro:"file_format"`
		Partition struct {
			Day int32 `avro:"ts_day"`
		} `avro:"partition"`
		Records int64        `avro:"record_count"`
		Bytes   int64        `avro:"file_size_in_bytes"`
		Values  []ValueCount `avro:"value_counts"`
		Nulls   []ValueCount `avro:"null_value_counts"`
		Lower   []Bound      `avro:"lower_bounds"`
		Upper   []Bound      `avro:"upper_bounds"`
	} `avro:"data_file"`
}

// ValueCount is a number of values in a column of a data object.
type ValueCount struct {
	Column int32 `avro:"key"`
	Value  int64 `avro:"value"`
}

// Bound is the minimum or maximum of a column of a data object.
type Bound struct {
	Column int32  `avro:"key"`
	Value  []byte `avro:"value"`
}

// Damage is an error in the content of a lake, such as a corrupt file. A failure to read from the
// store is not damage.
type Damage struct {
	Problem
	missing bool
}

func (d Damage) Error() string { return d.String() }

// Damagef returns a Damage of the file at key.
func Damagef(key, format string, args ...any) Damage {
	return Damage{Problem: Problem{Where: key, What: fmt.Sprintf(format, args...)}}
}

// IsMissing reports whether err is the Damage of a missing file.
func IsMissing(err error) bool {
	d, ok := errors.AsType[Damage](err)
	return ok && d.missing
}

// IsNotFound reports whether err is the answer of a Store for a missing object.
func IsNotFound(err error) bool { return errors.Is(err, fs.ErrNotExist) || s3client.IsNotFound(err) }

// IsAccessDenied reports whether err is the answer of a Store whose keys lack a permission.
func IsAccessDenied(err error) bool { return s3client.IsAccessDenied(err) }

// TableReader reads the files of one table. It opens files directly instead of looking them up in
// the listing, because the listing may lack a file that was written while the listing ran.
type TableReader struct {
	*TableKeys
	Store Store
}

// NewTableReader returns a reader for a listed table.
func NewTableReader(keys *TableKeys, store Store) TableReader {
	return TableReader{TableKeys: keys, Store: store}
}

// maxTableFile limits how many bytes are read from one file of a table.
const maxTableFile = 64 << 20

// Read returns the content of a file of the table.
func (r TableReader) Read(ctx context.Context, key string) ([]byte, error) {
	file, err := readLimited(ctx, r.Store, key, maxTableFile)
	if IsNotFound(err) {
		return nil, Damage{Problem: Problem{Where: key, What: "is part of the table but does not exist"}, missing: true}
	}
	return file, err
}

// ReadHint returns the version in version-hint.text, which query engines use if they have no
// catalog.
func (r TableReader) ReadHint(ctx context.Context) (int64, error) {
	return r.readVersion(ctx, HintName)
}

// RereadHint is like ReadHint, but never returns a hint that was read ahead.
func (r TableReader) RereadHint(ctx context.Context) (int64, error) {
	return NewTableReader(r.TableKeys, withoutReadAhead(r.Store)).ReadHint(ctx)
}

// readVersion returns the version number in the file with this name.
func (r TableReader) readVersion(ctx context.Context, name string) (int64, error) {
	text, err := r.Read(ctx, r.Key(name))
	if err != nil {
		return 0, err
	}
	version, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || version < 1 {
		return 0, Damagef(r.Key(name), "is %.30q, not a version number", text)
	}
	return version, nil
}

// ReadMetadata reads the metadata file of a version. It fails unless the file's last snapshot is
// the current snapshot and has the version as its ID.
func (r TableReader) ReadMetadata(ctx context.Context, version int64) (*TableMetadata, error) {
	key := r.MetadataKey(version)
	file, err := r.Read(ctx, key)
	if err != nil {
		return nil, err
	}

	m := new(TableMetadata)
	if err := json.Unmarshal(file, m); err != nil {
		return nil, Damagef(key, "is not Iceberg metadata: %v", err)
	}
	if len(m.Snapshots) == 0 || m.Current().ID != version || m.Version != version || m.Refs.Main.ID != version ||
		m.Current().Parent >= version {
		return nil, Damagef(key, "does not have %d as its last and current snapshot: another program wrote it", version)
	}

	bucketURL, ok := strings.CutSuffix(m.Location, r.Root)
	m.BucketURL = bucketURL
	if !ok || !strings.HasPrefix(bucketURL, "s3://") || strings.Count(bucketURL, "/") != 3 {
		return nil, Damagef(key, "has the location %q: a table cannot be copied or moved", m.Location)
	}
	return m, nil
}

// ReadAvro reads the table's Avro file at url, and returns the file's records and size.
func ReadAvro[T any](ctx context.Context, r TableReader, m *TableMetadata, url string) ([]T, int64, error) {
	name, ok := strings.CutPrefix(url, m.Location+"/metadata/")
	if !ok || strings.Contains(name, "/") {
		return nil, 0, Damagef(r.MetadataKey(m.Version), "leads to %q, which is outside the table", url)
	}
	file, err := r.Read(ctx, r.Key(name))
	if err != nil {
		return nil, 0, err
	}
	records, err := decodeAvro[T](file)
	if err != nil {
		return nil, 0, Damagef(r.Key(name), "is not the Avro file that Iceberg requires: %v", err)
	}
	return records, int64(len(file)), nil
}

func decodeAvro[T any](file []byte) (records []T, err error) {
	reader, err := ocf.NewReader(bytes.NewReader(file), ocf.WithDecodeOpts(avro.SkipUnknown()))
	if err != nil {
		return nil, err
	}
	defer reader.Close()

	for {
		var record T
		if err := reader.Decode(&record); errors.Is(err, io.EOF) {
			return records, nil
		} else if err != nil {
			return nil, err
		}
		records = append(records, record)
	}
}
