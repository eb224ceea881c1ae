package node

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/protocol"
)

func TestKafkaConsumerPassesOverGivenUpRecords(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n, _ := openNode(t, dir, kafkaOn)
	for _, payload := range []string{`"damaged"`, `"first"`, `"damaged"`, `"second"`, `"damaged"`} {
		pushOverHTTP(t, n, "orders", "0", payload)
	}

	paths, _ := filepath.Glob(filepath.Join(dir, "segments", "*", "*.seg"))
	data, err := os.ReadFile(paths[0])
	if err == nil {
		err = os.WriteFile(paths[0], bytes.ReplaceAll(data, []byte("damaged"), []byte("Damaged")), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}

	admin := identity{url: n.URL()}
	admin.expect(t, 500, "POST", "/api/v1/fetch", `{"entries":[{"queue":"orders","partition":"0","offset":0}]}`)
	// The node checks the file in the background, after a reader has met the damage.
	for ctx := kafkaContext(t); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		out := admin.expect(t, 200, "POST", protocol.GiveUpPath, `{"queue":"orders","force":true}`)
		if strings.Contains(out, `"records":3`) {
			break
		}
	}

	got := consumeRecords(t, n, "orders", 2)
	if len(got) != 2 || got[0].Offset != 1 || got[1].Offset != 3 {
		t.Errorf("got %d records, the first two at the offsets %d and %d", len(got), got[0].Offset, got[1].Offset)
	}

	// An empty batch moves a consumer past the last record, but kafka-python 2.0 cannot read such a batch.
	c := dialKafka(t, n)
	request := fetchRequest("orders", 0, 4, 0)
	for version, wantsBatch := range map[int16]bool{4: false, 5: true} {
		request.Version = version
		p := c.roundTrip(request).(*kmsg.FetchResponse).Topics[0].Partitions[0]
		if p.ErrorCode != 0 || (len(p.RecordBatches) > 0) != wantsBatch {
			t.Errorf("version %d gets %+v", version, p)
		}
	}
	request.Version = 4
	pushOverHTTP(t, n, "orders", "0", "3")
	c.expect("after the gap", fetchOutcome(c.roundTrip(request)), "3")
}
