package lake

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/avro"
	"github.com/twmb/avro/ocf"

	"queen/internal/sinkstate"
	"queen/upload/s3client"
)

// This file reads the Iceberg tables of a lake (docs/iceberg.md). Both Iceberg and the sink use the
// word "manifest". Here, a "manifest file" is Iceberg's, and a plain "manifest" describes a window.

// tableFileKind is the kind of a table's file. A file refers only to files of the kinds that are
// declared after its own kind.
type tableFileKind uint8

const (
	hintFile      tableFileKind = iota // version-hint.text, glue-version.text
	metadataFile                       // v<version>.metadata.json
	listFile                           // snap-<version>-<table id>.avro
	manifestFile                       // m-<version>-<n>-<table id>.avro
	compactedFile                      // <day>-<version>-<table id>.pq, and the .json beside it
)

const (
	hintName = "version-hint.text"
	pinName  = "glue-version.text" // AWS Glue names this version or a later one
)

// tableFilePattern captures the tenant, the table's name and the version. The version is in one of
// four groups, which are in the order of tableFileKind, from metadataFile to compactedFile. The
// Avro files of earlier builds have no table id in their names.
var tableFilePattern = regexp.MustCompile(`^_queen/iceberg/([0-9a-f_]{36})/([a-z0-9_]+)/(?:metadata/(?:` +
	`(?:version-hint|glue-version)\.text|v([1-9]\d{0,17})\.metadata\.json|` +
	`(?:snap-([1-9]\d{0,17})|m-([1-9]\d{0,17})-\d+)(?:-[0-9a-f]{8})?\.avro)|` +
	`data/\d{4}-\d\d-\d\d-([1-9]\d{0,17})-[0-9a-f]{8}\.(?:pq|json))$`)

// tableFile is a listed file of a table.
type tableFile struct {
	Object
	kind    tableFileKind
	version int64 // the version that wrote the file; 0 for the hint
}

// tableKeys holds the keys that listing the store found for one table.
type tableKeys struct {
	root         string // key prefix of the table, without a final slash
	tenant, name string
	files        []tableFile
	// manifests and data hold the listed keys of the table's queue, including the keys of windows
	// that have partly expired.
	manifests map[uint64]string
	data      map[string]Object
}

// tableSet maps the root key of a table to the table's files.
type tableSet map[string]*tableKeys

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

	file := tableFile{Object: object}
	for i, digits := range m[3:] {
		if digits != "" {
			file.kind = metadataFile + tableFileKind(i)
			file.version, _ = strconv.ParseInt(digits, 10, 64) // 18 digits fit
		}
	}

	root := o.Prefix + "/_queen/iceberg/" + m[1] + "/" + name
	if s[root] == nil {
		s[root] = &tableKeys{root: root, tenant: tenant, name: name}
	}
	s[root].files = append(s[root].files, file)
	return true
}

func (s tableSet) sorted() []*tableKeys {
	return slices.SortedFunc(maps.Values(s), func(a, b *tableKeys) int { return strings.Compare(a.root, b.root) })
}

// listTables lists the Iceberg tables of a lake, without listing data objects. It fails if the lake
// has no table.
func listTables(ctx context.Context, store Store, o Options) ([]*tableKeys, error) {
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

// newestVersion returns the highest version whose metadata file satisfies match, or 0.
func (t *tableKeys) newestVersion(match func(tableFile) bool) (version int64) {
	for _, f := range t.files {
		if f.kind == metadataFile && match(f) {
			version = max(version, f.version)
		}
	}
	return version
}

func anyFile(tableFile) bool { return true }

func (t *tableKeys) key(name string) string { return t.root + "/metadata/" + name }

func (t *tableKeys) metadataKey(version int64) string {
	return t.key(fmt.Sprintf("v%d.metadata.json", version))
}

// tableMetadata is a metadata file.
type tableMetadata struct {
	FormatVersion int           `json:"format-version"`
	Location      string        `json:"location"`
	UUID          string        `json:"table-uuid"`
	LastColumn    int           `json:"last-column-id"`
	CurrentSchema int           `json:"current-schema-id"`
	DefaultSpec   int           `json:"default-spec-id"`
	Schemas       []tableSchema `json:"schemas"`
	Specs         []struct {
		ID     int `json:"spec-id"`
		Fields []struct {
			Source    int `json:"source-id"`
			Transform string
		}
	} `json:"partition-specs"`
	Properties map[string]string `json:"properties"`
	Current    int64             `json:"current-snapshot-id"`
	Refs       struct {
		Main struct {
			ID int64 `json:"snapshot-id"`
		}
	} `json:"refs"`
	Snapshots []snapshot `json:"snapshots"` // oldest first

	bucketURL string // s3://bucket/, according to Location
}

type tableSchema struct {
	ID     int `json:"schema-id"`
	Fields []tableField
}

type tableField struct {
	ID         int
	Name, Type string
	Required   bool
}

type snapshot struct {
	ID      int64             `json:"snapshot-id"` // equals the version that added the snapshot
	Parent  int64             `json:"parent-snapshot-id"`
	List    string            `json:"manifest-list"`
	Summary map[string]string `json:"summary"`
	Schema  int               `json:"schema-id"`
}

func (m *tableMetadata) current() snapshot { return m.Snapshots[len(m.Snapshots)-1] }

// listEntry describes a manifest file, in a manifest list.
type listEntry struct {
	Path            string `avro:"manifest_path"`
	Length          int64  `avro:"manifest_length"`
	Content         int32  `avro:"content"` // 0: data
	AddedFiles      int64  `avro:"added_files_count"`
	ExistingFiles   int64  `avro:"existing_files_count"`
	AddedRecords    int64  `avro:"added_rows_count"`
	ExistingRecords int64  `avro:"existing_rows_count"`
	Days            []struct {
		Lower []byte `avro:"lower_bound"`
		Upper []byte `avro:"upper_bound"`
	} `avro:"partitions"`
}

// fileEntry describes a data object, in a manifest file.
type fileEntry struct {
	Status int32 `avro:"status"` // 0: existing, 1: added, 2: deleted
	File   struct {
		Content   int32  `avro:"content"` // 0: data
		Path      string `avro:"file_path"`
		Format    string `avro:"file_format"`
		Partition struct {
			Day int32 `avro:"ts_day"`
		} `avro:"partition"`
		Records int64        `avro:"record_count"`
		Bytes   int64        `avro:"file_size_in_bytes"`
		Values  []valueCount `avro:"value_counts"`
		Nulls   []valueCount `avro:"null_value_counts"`
		Lower   []bound      `avro:"lower_bounds"`
		Upper   []bound      `avro:"upper_bounds"`
	} `avro:"data_file"`
}

type valueCount struct {
	Column int32 `avro:"key"`
	Value  int64 `avro:"value"`
}

type bound struct {
	Column int32  `avro:"key"`
	Value  []byte `avro:"value"`
}

// damage is an error in the content of a table, such as a corrupt or missing file. A failure to
// read from the store is not damage.
type damage struct {
	Problem
	missing bool
}

func (d damage) Error() string { return d.String() }

func damagef(key, format string, args ...any) damage {
	return damage{Problem: Problem{Where: key, What: fmt.Sprintf(format, args...)}}
}

func isMissing(err error) bool {
	d, ok := errors.AsType[damage](err)
	return ok && d.missing
}

func isNotFound(err error) bool { return errors.Is(err, fs.ErrNotExist) || s3client.IsNotFound(err) }

// tableReader reads the files of one table. It opens files directly instead of looking them up in
// the listing, because the listing may lack a file that was written while the listing ran.
type tableReader struct {
	*tableKeys
	store prefetcher
}

func newTableReader(keys *tableKeys, store Store) tableReader {
	return tableReader{tableKeys: keys, store: prefetcher{Store: store, files: map[string][]byte{}}}
}

// maxTableFile limits how many bytes are read from one file of a table.
const maxTableFile = 64 << 20

func (r tableReader) read(ctx context.Context, key string) ([]byte, error) {
	body, err := r.store.Open(ctx, key)
	if isNotFound(err) {
		return nil, damage{Problem: Problem{Where: key, What: "is part of the table but does not exist"}, missing: true}
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	defer body.Close()
	file, err := io.ReadAll(io.LimitReader(body, maxTableFile))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	return file, nil
}

// readHint returns the version in version-hint.text, which query engines use if they have no
// catalog.
func (r tableReader) readHint(ctx context.Context) (int64, error) {
	return r.readVersion(ctx, hintName)
}

// readVersion returns the version number in the file with this name.
func (r tableReader) readVersion(ctx context.Context, name string) (int64, error) {
	text, err := r.read(ctx, r.key(name))
	if err != nil {
		return 0, err
	}
	version, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || version < 1 {
		return 0, damagef(r.key(name), "is %.30q, not a version number", text)
	}
	return version, nil
}

// readMetadata reads the metadata file of a version. It fails unless the file's last snapshot is
// the current snapshot and has the version as its ID.
func (r tableReader) readMetadata(ctx context.Context, version int64) (*tableMetadata, error) {
	key := r.metadataKey(version)
	file, err := r.read(ctx, key)
	if err != nil {
		return nil, err
	}

	m := new(tableMetadata)
	if err := json.Unmarshal(file, m); err != nil {
		return nil, damagef(key, "is not Iceberg metadata: %v", err)
	}
	if len(m.Snapshots) == 0 || m.current().ID != version || m.Current != version || m.Refs.Main.ID != version ||
		m.current().Parent >= version {
		return nil, damagef(key, "does not have %d as its last and current snapshot: another program wrote it", version)
	}

	bucketURL, ok := strings.CutSuffix(m.Location, r.root)
	m.bucketURL = bucketURL
	if !ok || !strings.HasPrefix(bucketURL, "s3://") || strings.Count(bucketURL, "/") != 3 {
		return nil, damagef(key, "has the location %q: a table cannot be copied or moved", m.Location)
	}
	return m, nil
}

// readAvro reads the table's Avro file at url, and returns the file's records and size.
func readAvro[T any](ctx context.Context, r tableReader, m *tableMetadata, url string) ([]T, int64, error) {
	name, ok := strings.CutPrefix(url, m.Location+"/metadata/")
	if !ok || strings.Contains(name, "/") {
		return nil, 0, damagef(r.metadataKey(m.Current), "leads to %q, which is outside the table", url)
	}
	file, err := r.read(ctx, r.key(name))
	if err != nil {
		return nil, 0, err
	}
	records, err := decodeAvro[T](file)
	if err != nil {
		return nil, 0, damagef(r.key(name), "is not the Avro file that Iceberg requires: %v", err)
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
