package node

import (
	"testing"

	"queen/stages/sinkapi"
)

func TestTableReportsOnlyTheTimesThatItLeavesOut(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_S3_FORMAT=jsonl")...)
	before := f.node.broker.State().Now()
	f.push()
	after := f.awaitComplete("orders").Through
	f.restart(f.sink()...)
	f.push() // the table's first version has this Parquet window too
	f.awaitComplete("orders")
	f.restart(f.sink("QUEEN_S3_ICEBERG=true")...)
	if l := f.awaitComplete("orders").Losses; len(l) != 1 || l[0].From < before || l[0].To > after {
		t.Errorf("the JSONL record is between %d and %d, but the losses are %v", before, after, l)
	}

	f.call(200, "POST", sinkapi.RemirrorPath, `{"queue":"orders"}`)
	if c, _ := f.completeness("orders"); !c.Paused || len(c.Losses) > 0 {
		t.Errorf("a queue that is mirrored again has %+v", c)
	}
}
