package sink

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"queen/commit"
	"queen/internal/config"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A queue's counters come from its status. Bytes are counted by format, and reads by result. A
// counter that is still 0 has no sample, except for the counter of lost records.
func TestQueueCountersByFormatAndResult(t *testing.T) {
	s, err := New((&fixture{broker: newFakeBroker()}).options(&process{}, settings("http://fakes3.test")))
	if err != nil {
		t.Fatal(err)
	}

	st := s.queues.get("orders").status
	window := func(format string, records, bytes int64, lost ...record.Range) {
		st.WindowCommitted(commit.CommittedWindow{
			Intent:  sinkapi.Intent{Format: format},
			Pointer: sinkapi.Pointer{End: s.log.SafeTime().Add(time.Hour), Records: records, Bytes: bytes},
			Lost:    stages.SummarizeLosses(lost),
		})
	}
	if got := queueSamples(t, s); !slices.Equal(got, []string{`queen_s3_records_lost_total{queue="orders"} 0`}) {
		t.Errorf("an idle queue has the samples: %q", got)
	}

	st.Fetched(errors.New("torn"))
	window("jsonl", 3, 100)
	window("other", 4, 1000, record.Range{From: 5, To: 6})
	window("jsonl", 1, 10)
	st.Fetched(nil)
	st.Fetched(nil)

	want := []string{
		`queen_s3_bytes_written_total{format="jsonl",queue="orders"} 110`,
		`queen_s3_bytes_written_total{format="other",queue="orders"} 1000`,
		`queen_s3_fetch_calls_total{queue="orders",result="error"} 1`,
		`queen_s3_fetch_calls_total{queue="orders",result="ok"} 2`,
		`queen_s3_records_lost_total{queue="orders"} 2`, `queen_s3_records_written_total{queue="orders"} 8`,
		`queen_s3_windows_committed_total{queue="orders"} 3`,
	}
	if d := cmp.Diff(want, queueSamples(t, s)); d != "" {
		t.Error("-want +got:\n", d)
	}
}

// queueSamples returns the sorted samples that have a queue label.
func queueSamples(t *testing.T, s *Sink) (lines []string) {
	t.Helper()
	for line := range strings.Lines(metricsText(t, s)) {
		if strings.Contains(line, `queue="`) {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	slices.Sort(lines)
	return lines
}

// Each series of a tenant's sink has the label tenant, except for the two gauges of the node.
func TestMetricsOfATenant(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 7)
		l := w.start(func(c *config.Sink) { c.Tenant = t1 })
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		text := metricsText(t, l.s)
		for _, line := range []string{
			`queen_s3_bytes_written_total{format="jsonl",queue="orders",tenant="` + t1.String() + `"} `,
			`queen_s3_queues_given_back_total{tenant="` + t1.String() + `"} 0`,
			`queen_s3_s3_requests_total{code="200",op="put",tenant="` + t1.String() + `"} 2`,
			`queen_s3_window_bytes_bucket{tenant="` + t1.String() + `",le="1.048576e+06"} 1`,
		} {
			if !strings.Contains(text, "\n"+line) {
				t.Errorf("no %s in\n%s", line, text)
			}
		}

		for line := range strings.Lines(text) {
			node := strings.HasPrefix(line, "queen_s3_safe_lag_seconds ") ||
				strings.HasPrefix(line, "queen_s3_buffer_bytes ")
			if !node && !strings.HasPrefix(line, "#") && !strings.Contains(line, `tenant="`+t1.String()+`"`) {
				t.Errorf("no tenant label in %s", line)
			}
		}

		if w.logged(`"tenant":"`+t1.String()+`","queue":"orders"`) == 0 {
			t.Errorf("a line of a queue does not name its tenant: %s", w.logs.String())
		}
		l.stop()
	})
}
