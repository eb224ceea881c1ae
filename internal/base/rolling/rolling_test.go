package rolling

import (
	"testing"
	"time"
)

func TestMinKeepsOneValuePerStepOfItsSpan(t *testing.T) {
	m := Min{Step: time.Minute, Span: time.Hour}
	start := time.Unix(0, 0)
	const last = 10_000
	for second := range int64(last + 1) {
		m.Add(start.Add(time.Duration(second)*time.Second), second)
	}
	if len(m.steps) != 60 {
		t.Errorf("%d steps are kept", len(m.steps))
	}

	now := start.Add(last * time.Second)
	for _, c := range []struct {
		ago, period time.Duration
		want        int64 // 0 if Lowest must find no step
	}{
		{period: time.Minute, want: 9960},
		{ago: 10 * time.Minute, period: 10 * time.Minute, want: 8820},
		{period: 24 * time.Hour, want: 6420},
		{ago: time.Hour, period: time.Hour},
	} {
		got, ok := m.Lowest(now.Add(-c.ago), c.period)
		if got != c.want || ok != (c.want != 0) {
			t.Errorf("%v before %v ago: %d, %v, want %d", c.period, c.ago, got, ok, c.want)
		}
	}
}
