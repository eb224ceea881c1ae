// Package hostile helps fuzz tests feed malformed input to decoders: it flips bits and bounds
// allocations.
package hostile

import (
	"runtime"
	"slices"
	"testing"
)

// slack is the number of bytes that a decoder may allocate regardless of input size, for errors,
// maps and the runtime.
const slack = 128 << 10

// Flip returns a copy of b with one bit inverted. bit is taken modulo the number of bits in b. An
// empty b is returned unchanged.
func Flip(b []byte, bit uint32) []byte {
	out := slices.Clone(b)
	if len(out) > 0 {
		i := uint64(bit) % (8 * uint64(len(out)))
		out[i/8] ^= 1 << (i % 8)
	}
	return out
}

// Bounded runs a decoder, and fails the test if the decoder allocates more than `times` bytes per
// byte of input, plus 128 KiB. Allocations of other goroutines are counted too, so a run that
// exceeds the limit is repeated up to twice.
func Bounded(t testing.TB, input, times int, decode func()) {
	t.Helper()
	limit := uint64(times)*uint64(input) + slack
	least := ^uint64(0)
	for range 3 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		decode()
		runtime.ReadMemStats(&after)

		least = min(least, after.TotalAlloc-before.TotalAlloc)
		if least <= limit {
			return
		}
	}
	t.Errorf("%d bytes were allocated for %d bytes of input, %d at most", least, input, limit)
}
