package status

import (
	"testing"

	"queen/internal/health"
)

func TestThroughputIsNeverShownAsZero(t *testing.T) {
	for rate, want := range map[float64]string{0: "", 0.000012: "12 B/s", 0.04: "40.0 kB/s", 170: "170 MB/s"} {
		if got := formatThroughput(rate); got != want {
			t.Errorf("%v MB/s is shown as %q, want %q", rate, got, want)
		}
	}
}

func TestConcurrencyShowsTheOverrideAndTheValueWhilePushesArrive(t *testing.T) {
	for want, c := range map[string]health.FetchConcurrency{
		"":                                    {},
		"4":                                   {Effective: 4, UnderPushes: 4},
		"1 (override)":                        {Effective: 1, UnderPushes: 1, Override: 1},
		"2; 1 while pushes arrive":            {Effective: 2, UnderPushes: 1},
		"2 (override); 1 while pushes arrive": {Effective: 2, UnderPushes: 1, Override: 2},

		"4 (override asks for 8); 3 while pushes arrive": {Effective: 4, UnderPushes: 3, Override: 8},
	} {
		if got := formatConcurrency(c); got != want {
			t.Errorf("%+v is shown as %q, want %q", c, got, want)
		}
	}
}
