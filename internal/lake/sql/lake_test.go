package sql

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// memStore is an in-memory lake.
type memStore map[string][]byte

func (m memStore) List(_ context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if strings.HasPrefix(key, prefix) && !yield(lake.Object{Key: key, Size: int64(len(m[key]))}, nil) {
				return
			}
		}
	}
}

func (m memStore) Open(_ context.Context, key string) (io.ReadCloser, error) {
	if data, ok := m[key]; ok {
		return io.NopCloser(bytes.NewReader(data)), nil
	}
	return nil, fmt.Errorf("get %s: %w", key, fs.ErrNotExist)
}

const (
	tenant      = "00000000-0000-0000-0000-000000000001"
	manifestDir = "queen/_queen/tenant=" + tenant + "/queue=orders/windows/"
	firstStart  = record.Micros(1791007200000000)
)

// testWindow describes a window with one record. Its object is empty, because DDL opens only manifests.
type testWindow struct {
	format string // parquet by default
	option string // the queue option `columns`, without its brackets
	byDay  bool   // the path has no hour=
}

var jsonl = testWindow{format: "jsonl"}

// newLake returns a lake with the queue "orders".
func newLake(t testing.TB, change func(*lake.Manifest), windows ...testWindow) memStore {
	m := memStore{}
	m.addQueue(t, "orders", change, windows...)
	return m
}

// addQueue adds a queue whose window k starts k-1 seconds after firstStart. change, which may be nil,
// can alter each manifest.
func (m memStore) addQueue(t testing.TB, queue string, change func(*lake.Manifest), windows ...testWindow) {
	var columns []typed.LakeColumn
	for i, w := range windows {
		start := firstStart + record.Micros(i)*1e6
		manifest := lake.Manifest{
			Sink: "default", Tenant: tenant, Queue: queue, K: uint64(i + 1), Start: start, End: start + 1e6,
			Format: "parquet", Compression: "zstd", Layout: "merged", Records: 1, MinTS: &start, MaxTS: &start,
			Lost: []lake.LostRange{}, Writer: "queen-s3/2.0.0 parquet/18 zstd", CommittedAt: lake.FormatTime(start),
		}
		if w.format == "jsonl" {
			manifest.Format = "jsonl"
			manifest.Writer = "queen-s3/2.0.0 jsonl+zstd"
		}
		columns = typed.NextColumns(columns, parseColumns(t, w.option), start)
		for _, c := range columns {
			manifest.Columns = append(manifest.Columns, lake.Column{LakeColumn: c})
		}

		o := lake.DataObject{Records: 1, SHA256: strings.Repeat("0", 64)}
		o.Key = manifest.ObjectKey("queen", o, lake.Key{Hour: !w.byDay})
		manifest.Objects = []lake.DataObject{o}
		if change != nil {
			change(&manifest)
		}

		for _, o := range manifest.Objects {
			m[o.Key] = nil
		}
		key := fmt.Sprintf("queen/_queen/%s/windows/%010d.json", lake.QueuePath(tenant, queue), manifest.K)
		m[key], _ = json.Marshal(manifest)
	}
}

func parseColumns(t testing.TB, option string) []typed.Column {
	t.Helper()
	columns, err := typed.ParseColumns([]byte("[" + option + "]"))
	if err != nil {
		t.Fatal(err)
	}
	return columns
}

// allQueues selects everything in the lakes of these tests.
var allQueues = lake.Options{Prefix: "queen"}
