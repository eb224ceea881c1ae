package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"queen/stages/record"
)

func event(n int) string {
	return fmt.Sprintf(`{"number":%d,"text":"%s"}`, n, strings.Repeat("a page was viewed ", 12))
}

// pushEvents pushes events to the queue q, and goes round the partitions. txID may return "".
func (f *fixture) pushEvents(t *testing.T, from, end, partitions int, txID func(n int) string) []pushedItem {
	t.Helper()
	var items []string
	for n := from; n < end; n++ {
		id := ""
		if txID(n) != "" {
			id = fmt.Sprintf(`"transactionId":%q,`, txID(n))
		}
		items = append(items, fmt.Sprintf(`{"queue":"q","partition":"p%d",%s"payload":%s}`, n%partitions, id, event(n)))
	}
	return f.pushItems(t, items)
}

func noID(int) string { return "" }

func TestBatchWithoutIDsTakesAFractionOfItsBytes(t *testing.T) {
	f := newFixture(t, nil)
	f.pushEvents(t, 0, 1000, 1, noID)
	storage, err := f.st.Storage(t.Context(), f.defaultTenant(t), 0)
	if err != nil || storage.Records > int64(1000*len(event(0))/4) || storage.Dedup > 1000 {
		t.Errorf("1,000 events of %d bytes take %+v, %v", len(event(0)), storage, err)
	}
	f.contains(t, http.StatusOK, "POST fetch",
		`{"entries":[{"queue":"q","partition":"p0","offset":777,"maxBytes":1}]}`, `"offset":777`, event(777))
}

func TestGeneratedIDsFindTheirMessages(t *testing.T) {
	f := newFixture(t, nil)
	pushed := slices.Concat(f.pushEvents(t, 0, 600, 2, noID), f.pushEvents(t, 600, 602, 2, noID))
	for n, item := range pushed {
		if n > 0 && item.MessageID <= pushed[n-1].MessageID {
			t.Fatalf("id %d is %s, after %s", n, item.MessageID, pushed[n-1].MessageID)
		}
		f.contains(t, http.StatusOK, fmt.Sprintf("GET messages/%d/%s", 1+n%2, item.MessageID), "", event(n))
		f.contains(t, http.StatusNotFound, fmt.Sprintf("GET messages/%d/%s", 2-n%2, item.MessageID), "")
	}

	// The repeated ack is outside the group's last lease.
	first := f.pop(t, "/partition/p0?batch=1", pushed[0].MessageID)
	f.ack(t, "ok", first...)
	f.ack(t, "ok", f.pop(t, "/partition/p0?batch=1", pushed[2].MessageID)...)
	f.ack(t, "noop", first...)
}

func TestPartlyDuplicateAppendKeepsItsNewRecords(t *testing.T) {
	f := newFixture(t, nil)
	id := func(n int) string { return fmt.Sprint("id-", n) }
	f.pushEvents(t, 0, 300, 1, id)
	for i, item := range f.pushEvents(t, 200, 500, 1, id) {
		if item.Offset != int64(200+i) || (item.Status == "duplicate") != (i < 100) {
			t.Fatalf("item %d: %+v", i, item)
		}
	}
	payloads, flags := f.storedPayloads(t, "q")
	if !slices.Equal(flags, []uint32{record.FlagCompressed, 0}) || len(payloads) != 500 {
		t.Fatalf("%d records in appends with the flags %v", len(payloads), flags)
	}
	for n, payload := range payloads {
		if payload != event(n) {
			t.Fatalf("record %d is %s", n, payload)
		}
	}
}

func TestDeadLetterIsCopiedFromACompressedAppend(t *testing.T) {
	f := newFixture(t, nil)
	pushed := f.pushEvents(t, 0, 500, 1, noID)
	messages, _ := poppedMessages(t, f.do("GET", "/api/v1/pop/queue/q?batch=500", nil))
	messages[400].Status = "dlq"
	f.ack(t, strings.Repeat("ok ", 400)+"dlq", messages[:401]...)
	f.contains(t, http.StatusOK, "GET dlq?queue=q", "", pushed[400].MessageID, event(400))
}
