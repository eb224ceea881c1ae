package human

import (
	"math"
	"testing"
)

func TestBytesChangesTheUnitInsteadOfRoundingToFourDigits(t *testing.T) {
	for n, want := range map[int64]string{
		999: "999 B", 1000: "1.0 kB", 99_960: "100 kB", 999_499: "999 kB", 999_500: "1.0 MB", math.MaxInt64: "9.2 EB",
	} {
		if got := Bytes(n); got != want {
			t.Errorf("Bytes(%d) = %q, want %q", n, got, want)
		}
	}
}
