package status

import "testing"

func TestThroughputIsNeverShownAsZero(t *testing.T) {
	for rate, want := range map[float64]string{0: "", 0.000012: "12 B/s", 0.04: "40.0 kB/s", 170: "170 MB/s"} {
		if got := formatThroughput(rate); got != want {
			t.Errorf("%v MB/s is shown as %q, want %q", rate, got, want)
		}
	}
}
