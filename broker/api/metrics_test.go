package api

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/stages/record"
)

func TestMetricsReportProcessStats(t *testing.T) {
	now := time.Unix(1_000_000_000, 0)
	f := newFixture(t, func(o *options) { o.Now = func() time.Time { return now } })
	two := `{"items":[{"queue":"q","payload":1,"transactionId":"a"},{"queue":"q","payload":2,"transactionId":"b"}]}`
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two) // duplicates do not count as messages
	now = now.Add(4 * time.Second)

	var got protocol.MetricsResponse
	text := f.expect(t, http.StatusOK, "GET", "/metrics", "")
	if err := json.Unmarshal([]byte(text), &got); err != nil {
		t.Fatal(text, err)
	}
	if got.Uptime != 4 || got.Requests != (protocol.Counter{Total: 3, Rate: 0.75}) ||
		got.Messages != (protocol.Counter{Total: 2, Rate: 0.5}) ||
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

// gauge returns the value of a series in a scrape.
func (f *fixture) gauge(t *testing.T, series string) float64 {
	t.Helper()
	text := f.expect(t, 200, "GET", "/metrics/prometheus", "")
	_, rest, _ := strings.Cut(text, "\n"+series+" ")
	var value float64
	if _, err := fmt.Sscan(rest, &value); err != nil {
		t.Fatalf("no %s in\n%s", series, text)
	}
	return value
}

func TestGroupIsStalledOnlyWhileMessagesWaitAndNoneIsCompleted(t *testing.T) {
	const query = "?batch=1&consumerGroup=g&subscriptionMode=all"
	for _, c := range []struct {
		name, options string
		// In each case, the group exists and two messages are pushed. The test then runs the steps
		// in the field before, lets 10 minutes pass, and runs the steps in the field after.
		before, after string
		minutes       int
	}{
		{name: "no consumer runs", minutes: 10},
		{name: "producers continue", after: "push", minutes: 10},
		{name: "a consumer only pops", after: "pop", minutes: 10},
		{name: "a consumer only retries", after: "retry", minutes: 10},
		{name: "a slow consumer", after: "completed"},
		{name: "a slow consumer without acks", after: "autoAck"},
		{name: "a message is given up", after: "dlq"},
		{name: "an idle group gets a message", before: "completed completed", after: "push"},
		{name: "an idle group is moved back", before: "completed completed", after: "seek"},
		{name: "a long job", options: `"leaseTime":3600`, before: "completed pop"},
		{name: "a message crashes its consumer", options: `"leaseTime":1`, before: "completed pop", after: "pop",
			minutes: 10},
		{name: "delayed", options: `"delayedProcessing":900`},
		{name: "delayed and overdue", options: `"delayedProcessing":420`, minutes: 3},
		{name: "buffered", options: `"windowBuffer":60`, after: "push"},
		{name: "removed by retention", options: `"retentionEnabled":true,"retentionSeconds":60`, after: "retain"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.setOptions(t, c.options)
			f.pop(t, query, "")
			f.pushIDs(t, "a", "1", "2")

			for step := range strings.FieldsSeq(c.before + " wait " + c.after) {
				switch step {
				case "wait":
					f.clock += 600_000_000
					f.run(t, 2, command.KindTick, nil)
				case "push":
					f.pushIDs(t, "a", "3")
				case "seek":
					f.expect(t, 200, "POST", "/api/v1/consumer-groups/g/queues/q/seek",
						`{"timestamp":"2026-01-01T00:00:00Z"}`)
				case "retain":
					retain := command.Retain{MaxAppends: command.DefaultMaxAppends, Queues: []record.QueueID{1}}
					f.run(t, 1, command.KindRetain, retain.Append(nil))
				case "pop":
					f.expect(t, 200, "GET", "/api/v1/pop/queue/q"+query, "")
				case "autoAck":
					f.pop(t, query+"&autoAck=true", "1")
				default:
					messages, _ := poppedMessages(t, f.do("GET", "/api/v1/pop/queue/q"+query, nil))
					f.ack(t, "", messages[0].as(step))
				}
			}

			seconds := f.gauge(t, `queen_consumer_stalled_seconds{group="g",queue="q"}`)
			if int(seconds/60) != c.minutes {
				t.Errorf("stalled for %v s, want %d minutes", seconds, c.minutes)
			}
		})
	}
}

func TestDiskBytesOfAQueueIncludeItsDeadLetters(t *testing.T) {
	const series, size = `queen_queue_disk_bytes{queue="q"}`, 100_000
	f := newFixture(t, nil)
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"other","payload":1}]}`)

	random := make([]byte, size*3/4) // so that pebble cannot compress the payload
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	f.expect(t, 201, "POST", "/api/v1/push",
		`{"items":[{"queue":"q","transactionId":"1","payload":`+toJSON(random)+`}]}`)
	logBytes := f.gauge(t, series)

	f.ack(t, "dlq", f.pop(t, "", "1")[0].as("dlq"))
	if err := f.st.Flush(); err != nil {
		t.Fatal(err)
	}

	total := f.gauge(t, series)
	other := f.gauge(t, `queen_queue_disk_bytes{queue="other"}`)
	if logBytes < size || logBytes > 1.1*size || total < 1.7*size || total > 2.2*size || other > 0.1*size {
		t.Errorf("%v bytes, %v with the dead letter, and %v for another queue", logBytes, total, other)
	}

	detail := decodeAs[protocol.QueueDetailResponse](t, f.expect(t, 200, "GET", "/api/v1/resources/queues/q", ""))
	if float64(detail.DiskBytes) != total {
		t.Errorf("the queue's route reports %d bytes, and its metric %v", detail.DiskBytes, total)
	}
}
