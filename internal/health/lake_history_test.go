package health

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fakeHistory has one start for all partitions.
type fakeHistory struct {
	sinkstate.History
	start           atomic.Int64
	down, forgotten atomic.Bool
}

func (h *fakeHistory) Start(*sinkstate.HistoryPartition) (int64, error) {
	if h.down.Load() {
		return 0, sinkstate.ErrHistoryPending
	}
	return h.start.Load(), nil
}

func (h *fakeHistory) KnownStart(record.PartitionID) (int64, bool) {
	return h.start.Load(), !h.forgotten.Load()
}

// mirrorAll commits a window that ends now, as the sink would.
func (n *testNode) mirrorAll(queue string) {
	n.t.Helper()
	series := sinkapi.Series{Location: sinkapi.Location{Lake: testRegistration().Lake}, First: 1}
	pointer, err := sinkapi.Pointer{K: 1, End: n.broker.State().Now() + 1, Series: series}.Encode()
	n.putSinkEntry("s3:s:"+queue+":committed", pointer, err)
}

// expectLogStart lets some time pass, and checks the first offset that the log has in partition 0.
func (n *testNode) expectLogStart(after time.Duration, queue string, want int64) {
	n.t.Helper()
	n.pass(after)
	n.pass(10 * time.Second)
	var p state.Partition
	n.must(n.broker.State().Read(func(rd *state.Reader) error {
		q, _ := rd.Queue(record.DefaultTenant, queue)
		p, _ = rd.Partition(q.ID, "0")
		return nil
	}))
	if p.Start != want {
		n.t.Fatalf("the log of %s starts at %d, want %d", queue, p.Start, want)
	}
}

const oneSecondOfRetention = `"retentionEnabled":true,"retentionSeconds":1`

func TestHistoryHoldsRecordsAlsoDuringAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		for queue, options := range map[string]string{
			"plain":  `"sinkEnabled":false`,
			"held":   `"sinkHistoryDays":1`,
			"paused": `"sinkHistoryDays":1`,
			"short":  `"sinkHistoryDays":1,"retentionSinkHoldMaxSeconds":200`,
		} {
			n.do("POST", "/api/v1/configure", `{"queue":"`+queue+`",`+oneSecondOfRetention+","+options+"}")
			n.push(queue, 1)
		}
		n.do("POST", "/api/v1/configure", `{"queue":"paused","sinkEnabled":false}`)

		time.Sleep(2 * time.Minute) // a jump of the clock does not shorten the wait
		n.expectLogStart(10*time.Second, "plain", 1)
		n.expectLogStart(10*time.Second, "short", 0)
		time.Sleep(3 * time.Minute)
		n.expectLogStart(10*time.Second, "short", 1)
		n.expectLogStart(10*time.Second, "paused", 0)
		n.expectLogStart(10*time.Second, "held", 0)
		n.mirrorAll("held")
		n.expectLogStart(10*time.Second, "held", 1)
	})
}

func TestKafkaGroupCountsFromTheStartOfTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.do("POST", "/api/v1/configure", `{"queue":"q","sinkHistoryDays":1,`+oneSecondOfRetention+"}")
		for range 10 {
			n.push("q", 1)
		}
		n.mirrorAll("q")
		n.expectLogStart(10*time.Second, "q", 10)
		expect := func(texts ...string) {
			t.Helper()
			n.expectTexts(n.do("GET", "/api/v1/consumer-groups", ""), texts...)
		}

		for offset := range int64(3) { // a group that catches up is not stuck, and misses nothing
			n.commit("q", "billing", 1, offset)
			n.expectProblems(StuckAfter-time.Minute, "")
		}
		expect(`"totalLag":8,`, `"missedMessages":0`)
		n.expectProblems(2*time.Minute, "stuck_group[q]", "lag is 8.")

		n.history.start.Store(5)
		expect(`"totalLag":5,`, `"missedMessages":3`)
		n.history.down.Store(true)
		expect(`"totalLag":5,`, `"missedMessages":3`)
		n.history.forgotten.Store(true)
		expect(`"totalLag":8,`, `"missedMessages":0`)

		n.history.down.Store(false)
		n.commit("q", "billing", 1, 10)
		expect(`"totalLag":0,`, `"missedMessages":3`)
	})
}
