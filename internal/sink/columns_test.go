package sink

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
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
