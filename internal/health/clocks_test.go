package health

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/stages/record"
)

func TestStatusNamesTheClockThatIsWrong(t *testing.T) {
	const (
		day  = 24 * time.Hour
		down = time.Duration(-1)
	)

	trueTime := record.MicrosOf(time.Date(2026, 10, 2, 0, 0, 0, 0, time.UTC))
	for _, tt := range []struct {
		name   string
		clocks []time.Duration // how far each node is ahead; the first node collects the reports
		log    time.Duration
		want   string
	}{
		{name: "small differences", clocks: []time.Duration{0, 9 * time.Second, -9 * time.Second}},
		{name: "another node", clocks: []time.Duration{0, 0, 10 * day},
			want: "clock_differs [3] The clock of node 3 reads 2026-10-12T00:00:00Z, which is 240h0m0s ahead."},
		{name: "this node", clocks: []time.Duration{10 * day, 0, 0},
			want: "clock_differs [1] The clock of node 1 reads 2026-10-12T00:00:00Z, which is 240h0m0s ahead."},
		{name: "one of two", clocks: []time.Duration{-day, 0, down},
			want: "clock_differs [1] The clock of node 1 reads 2026-10-01T00:00:00Z, which is 24h0m0s behind."},
		{name: "no quorum", clocks: []time.Duration{0, down, down}, log: -day},
		{name: "both", clocks: []time.Duration{0, 0, -day}, log: time.Hour,
			want: "clock_differs [3] The log clock reads 2026-10-02T01:00:00Z, which is 1h0m0s ahead. " +
				"The clock of node 3 reads 2026-10-01T00:00:00Z, which is 24h0m0s behind."},
		{name: "the log clock", clocks: []time.Duration{0}, log: time.Hour,
			want: "clock_differs [] The log clock reads 2026-10-02T01:00:00Z, which is 1h0m0s ahead."},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var reports []nodeReport
			for i, ahead := range tt.clocks {
				r := nodeReport{Node: Node{ID: i + 1, Voter: true, Self: i == 0}}
				if ahead != down {
					r.Clock = trueTime.Add(ahead)
					r.clockOffset = ahead - tt.clocks[0]
				}
				reports = append(reports, r)
			}

			now, problems := compareClocks(reports, trueTime.Add(tt.clocks[0]), trueTime.Add(tt.log))
			var got []string
			for _, p := range problems {
				got = append(got, fmt.Sprintf("%s %v %s", p.Cause, p.Nodes, p.Detail))
			}
			if text := strings.Join(got, "; "); text != tt.want || now != trueTime {
				t.Errorf("got %q at %s, want %q", text, now.ISO(), tt.want)
			}
		})
	}
}
