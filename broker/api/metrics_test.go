package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestMetricsReportProcessStats(t *testing.T) {
	now := time.Unix(1_000_000_000, 0)
	f := newFixture(t, func(o *Options) { o.Now = func() time.Time { return now } })
	two := `{"items":[{"queue":"q","payload":1,"transactionId":"a"},{"queue":"q","payload":2,"transactionId":"b"}]}`
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two) // duplicates do not count as messages
	now = now.Add(4 * time.Second)
	var got MetricsResponse
	text := f.expect(t, http.StatusOK, "GET", "/metrics", "")
	if err := json.Unmarshal([]byte(text), &got); err != nil {
		t.Fatal(text, err)
	}
	if got.Uptime != 4 || got.Requests != (Counter{Total: 3, Rate: 0.75}) ||
		got.Messages != (Counter{Total: 2, Rate: 0.5}) ||
		got.Memory.RSS < 1<<20 || got.CPU.User+got.CPU.System <= 0 || got.Engine != "raft" ||
		got.Raft.Role != "leader" || got.Raft.Applied != 7 || !got.Raft.StorageReady {
		t.Errorf("%s", text)
	}
	const prefix = `{"uptime":4.000,"requests":{"total":3,"rate":0.750},"messages":{"total":2,"rate":0.500},`
	for _, want := range []string{
		prefix, `"memory":{"rss":`, `"cpu":{"user":`, `"system":`, `"engine":"raft","raft":`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%s does not contain %s", text, want)
		}
	}
}

// A nearly full disk only rejects writes. The node stays in service, and reports that it cannot
// store.
func TestFullDiskIsReported(t *testing.T) {
	f := newFixture(t, nil)
	f.status.DiskFull = true
	if text := f.expect(t, http.StatusOK, "GET", "/health", ""); !strings.Contains(text, `"status":"storage_full"`) ||
		!strings.Contains(text, `"storageReady":false`) {
		t.Error(text)
	}
	if text := f.expect(t, http.StatusOK, "GET", "/metrics/prometheus", ""); !strings.Contains(text,
		"queen_raft_storage_full 1\n") {
		t.Error(text)
	}
	f.status.DiskFull = false
	if text := f.expect(t, http.StatusOK, "GET", "/health", ""); !strings.Contains(text, `"storageReady":true`) {
		t.Error(text)
	}
}
