package sink

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload"
)

// pushAmounts puts each amount into a partition of its own of the queue "orders", in the field n.
func (m *fakeBroker) pushAmounts(amounts string) {
	for i, amount := range strings.Fields(amounts) {
		partition := fmt.Sprint("p", i)
		m.push("orders", partition, 1)

		m.mu.Lock()
		q := m.queue("orders")
		a := &q.appends[len(q.appends)-1]
		r := &a.records[0]
		r.Payload = []byte(`{"n":` + amount + `}`)
		a.h.Weight = int32(record.Weight(len(r.TxID), len(partition), len(r.Payload)))
		m.mu.Unlock()
	}
}

// amountCase is a decimal column, the amounts of a window, and the notice that they raise.
type amountCase struct {
	column  typed.ColumnType
	amounts string
	want    typed.ColumnNotice
}

func TestJSONLWindowReportsRejectedAndRoundedAmounts(t *testing.T) {
	for _, c := range []amountCase{
		{typed.Decimal(10, 2), "12.40 -2.15 250000000.00", typed.ColumnNotice{Reason: typed.NoticeMismatch, Count: 1}},
		{typed.Decimal(18, 2), "0.0042 0.001 1", typed.ColumnNotice{Reason: typed.NoticeRounded, Scale: 4}},
	} {
		for _, layout := range []string{"merged", "per-partition"} {
			for _, crashAt := range []string{"never", "after_upload"} {
				t.Run(fmt.Sprintf("%s, %s, %s", c.want.Reason, layout, crashAt), func(t *testing.T) {
					withFixture(t, func(w *fixture) { w.checkAmounts(c, layout, crashAt) })
				})
			}
		}
	}
}

func (w *fixture) checkAmounts(c amountCase, layout, crashAt string) {
	w.broker.pushAmounts(c.amounts)
	w.broker.declare("amount", c.column)
	if crashAt != "never" {
		<-w.start(func(cfg *config.Sink) {
			cfg.Layout = layout
			cfg.CrashAt = crashAt
		}).ended
	}
	l := w.start(func(cfg *config.Sink) { cfg.Layout = layout })
	defer l.stop()
	w.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

	p, err := sinkapi.ParsePointer(w.broker.kv.Get("s3:default:orders:committed").Value)
	if err != nil || len(p.ColumnNotices) != 1 {
		w.t.Fatalf("the pointer has the notices %+v: %v", p.ColumnNotices, err)
	}
	c.want.Column = typed.FirstColumnID
	c.want.K = 1
	c.want.At = p.ColumnNotices[0].At
	if p.ColumnNotices[0] != c.want {
		w.t.Errorf("the notice is %+v, want %+v", p.ColumnNotices[0], c.want)
	}
	if got := l.queue("orders").Mismatches; got["amount"] != c.want.Count {
		w.t.Errorf("the status has the mismatches %v", got)
	}

	key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
	manifest, exists := w.s3.Object(key)
	if !exists || bytes.Contains(manifest, []byte(`"mismatches"`)) || bytes.Contains(manifest, []byte(`"stats"`)) {
		w.t.Errorf("the manifest is %q", manifest)
	}
	objects := bytes.Count(manifest, []byte(`"sha256"`))
	if n := w.sent("put", 1); n != objects {
		w.t.Errorf("%d uploads of %d objects", n, objects)
	}
}
