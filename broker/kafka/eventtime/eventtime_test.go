package eventtime

import (
	"math"
	"testing"

	"queen/broker/wire"
)

// Stored indexes depend on these results, so they must never change.
func TestOf(t *testing.T) {
	const stored = 77
	for payload, want := range map[string]int64{
		Prefix + `1798249336793,"value":1}`: 1798249336793,
		Prefix + `5}`:                       5,
		Prefix + ` 5 ,"value":1}`:           5,
		Prefix + `5,"timestamp":6}`:         5,
		Prefix + `5,"unknown":1}`:           5,
		Prefix + `-1,"value":1}`:            -1,
		Prefix + `9223372036854775807,}`:    math.MaxInt64,
		Prefix + `-9223372036854775808}`:    math.MinInt64,
		Prefix + `9223372036854775808,}`:    stored,
		Prefix + `5.0}`:                     stored,
		Prefix + `5e3}`:                     stored,
		Prefix + `"5"}`:                     stored,
		Prefix + `5`:                        stored,
		Prefix:                              stored,
		`{"timestamp":5,"kafka":1}`:         stored,
		``:                                  stored,
	} {
		if got := Of([]byte(payload), stored*1000+999); got != want {
			t.Errorf("%s has the time %d, want %d", payload, got, want)
		}
	}
}

func TestSummaryHasTheLatestTime(t *testing.T) {
	const stored = 77_000
	payloads := []string{`1`, Prefix + `-1}`, Prefix + `5}`, Prefix + `99}`}
	for _, first := range payloads {
		for _, second := range payloads {
			var s Summary
			s.Add([]byte(first))
			s.Add([]byte(second))
			s = ReadSummary(wire.NewReader(s.AppendTo(nil)))

			want := max(Of([]byte(first), stored), Of([]byte(second), stored))
			if s.Max(stored) != want || !s.Covers([]byte(first)) || !s.Covers([]byte(second)) {
				t.Errorf("%s and %s give %+v, want the time %d", first, second, s, want)
			}
			for _, other := range payloads {
				if s.Covers([]byte(other)) && Of([]byte(other), stored) > want {
					t.Errorf("the summary of %s and %s covers %s", first, second, other)
				}
			}
		}
	}
}
