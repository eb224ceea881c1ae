package sink

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/state/kv"
	"queen/encode"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload"
)

func withAutomaticColumns(c *config.Sink) {
	c.Format = "parquet"
	c.ParquetCodec = "zstd"
	c.AutoColumns = true
}

func (w *fixture) committedColumns() string {
	p, _ := sinkapi.ParsePointer(w.broker.kv.Get("s3:default:orders:committed").Value)
	var names []string
	for _, c := range p.Columns {
		names = append(names, c.Name)
	}
	return strings.Join(names, " ")
}

func TestFirstWindowHasAutomaticColumnsAndNoStringsInItsManifest(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 3)
		l := w.start(withAutomaticColumns)
		defer l.stop()
		w.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if got := w.committedColumns(); got != "payload_queue n text" {
			t.Errorf("the columns are %q", got)
		}
		for _, key := range w.s3.Keys() {
			body, _ := w.s3.Object(key)
			if strings.Contains(key, "/windows/") && bytes.Count(body, []byte(`"min":`)) != 1 {
				t.Errorf("only the number may have bounds: %s", body)
			}
		}
	})
}

func TestQueueOptionOverridesAutomaticColumns(t *testing.T) {
	for _, setting := range []bool{false, true} {
		withFixture(t, func(w *fixture) {
			w.broker.push("orders", "p", 3)
			w.broker.configure("orders", sinkstate.QueueOptions{AutoColumns: new(!setting)})
			l := w.start(func(c *config.Sink) {
				withAutomaticColumns(c)
				c.AutoColumns = setting
			})
			defer l.stop()
			w.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
			if got := w.committedColumns(); (got == "") != setting {
				t.Errorf("with the setting %v, the columns are %q", setting, got)
			}
		})
	}
}

// An entry that the KV store refuses would stop its queue for good.
func TestLargestIntentAndPointerFitTheKVStore(t *testing.T) {
	const now, k, most = record.Micros(9e15), 9_999_999_999, math.MaxInt64
	schema := typed.Schema{Columns: []typed.LakeColumn{{ID: 1e6}}}
	var notices []typed.Notice
	for i := range 1000 {
		c := typed.Column{
			Name: fmt.Sprint("é", i), Type: typed.Timestamp, Unit: "ms", From: typed.FromEnvelope,
			Path: []string{fmt.Sprint(i), "\"\\<\u2028 long enough"},
		}
		if typed.SizeOfColumns(schema.Columns[1:])+c.Size() <= typed.MaxColumnBytes {
			schema.Columns = append(schema.Columns, typed.LakeColumn{ // the flags are longer than a version
				ID: 1e6 + 1 + i, Column: c, Since: now, LenientFlag: true, ConvertsFlag: true, Automatic: true,
			})
		}
		notices = append(notices, typed.Notice{Path: c.Path, Reason: typed.NoticeLimit})
	}
	schema = schema.WithNotices(notices, nil, now)

	// A key has 1,024 bytes. JSON doubles a prefix of quotes, which a longer queue name would shorten.
	tenant := record.DefaultTenant
	prefix := strings.Repeat(`"`, 1024-len(upload.ManifestKey("", tenant, "q", k)))
	format := slices.MaxFunc(encode.NewRegistry(), func(a, b encode.Format) int {
		return len(a.Encoder()) - len(b.Encoder())
	})

	in := sinkapi.Intent{
		K: k, Start: now, End: now, From: new(now), At: now.ISO(), NotBefore: now, OmitEmpty: true,
		Format: "parquet", Compression: "snappy", Layout: "per-partition", Align: "hour",
		Prefix: prefix, Bucket: strings.Repeat("b", 512), Endpoint: "https://" + strings.Repeat("h", 253) + ":65535",
		Writer: format.Writer(), Encoder: format.Encoder(), Key: strings.Repeat("f", 64),
		Columns: schema.Columns, Notices: schema.Notices,
	}
	intent, _ := sinkapi.MarshalEntry(in)
	columnNotices := typed.NextColumnNotices(nil, typed.EncodedWindow{
		K: k, Columns: in.Columns, Mismatches: slices.Repeat([]int64{most}, len(in.Columns)),
		Findings: slices.Repeat([]typed.Findings{{NeededScale: 18, IsSplit: true}}, len(in.Columns)),
	}, nil, now)
	pointer, _ := sinkapi.Pointer{
		K: k, End: now, Manifest: upload.ManifestKey(prefix, tenant, "q", k), Records: most, Bytes: most,
		CommittedAtMs: most, Paused: true, MinTS: now, Columns: in.Columns, Notices: in.Notices,
		ColumnNotices: columnNotices,
		Burst:         sinkapi.Burst{K: k, MinTS: now},
		Recent:        slices.Repeat(sinkapi.RecentCommits{{First: k, Last: 9e9}}, 25),
		Series: sinkapi.Series{
			Location: in.Location(), Earlier: in.Location(), Origin: sinkapi.OriginRemirror,
			First: k, From: now, Records: most, Bytes: most, BytesFirst: k,
		},
	}.Encode()

	for _, value := range [][]byte{intent, pointer} {
		err := kv.Validate([]kv.Op{{Kind: kv.Put, NS: "sink", Key: "entry", Value: value, Forever: true}})
		if err != nil || len(value) < typed.MaxColumnBytes+typed.MaxNoticeBytes {
			t.Errorf("an entry has %d bytes: %v", len(value), err)
		}
	}
}
