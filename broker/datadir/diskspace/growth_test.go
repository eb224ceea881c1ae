package diskspace

import (
	"testing"
	"time"
)

func TestDiskGrowthIgnoresTheSawtooth(t *testing.T) {
	const mib, gib = int64(1 << 20), int64(1 << 30)
	// sawtooth rises to height and drops to 0, once per length. Times are in seconds.
	sawtooth := func(at, length, height int64) int64 { return at % length * height / length }

	for _, c := range []struct {
		name string
		used func(at int64) int64
		from int64 // the time from which the growth has to be right
		want int64 // bytes per second, within a quarter
	}{
		{name: "high, short teeth", used: func(at int64) int64 { return sawtooth(at, 420, 8*gib) }},
		{name: "snapshots every 25 minutes", used: func(at int64) int64 { return sawtooth(at, 1500, 900*mib) }},
		{name: "snapshots every 3 hours", used: func(at int64) int64 { return sawtooth(at, 10800, 900*mib) }},
		{name: "an import of 3 minutes", used: func(at int64) int64 { return min(max(at-4000, 0), 180) * gib }},
		{name: "fast growth under teeth", from: 2400, want: 10 * mib,
			used: func(at int64) int64 { return at*10*mib + sawtooth(at, 50, 512*mib) }},
		{name: "slow growth under teeth", from: 14400, want: mib / 2,
			used: func(at int64) int64 { return at*mib/2 + sawtooth(at, 600, 512*mib) }},
		{name: "growth, then a cleanup", from: 9000,
			used: func(at int64) int64 { return at * 10 * mib * (1 - min(at/9000, 1)) }},
	} {
		g := newDiskGrowth()
		for at := int64(0); at < 5*3600; at += 30 {
			got := g.observe(time.Unix(at, 0), 100*gib+c.used(at))
			if at >= c.from && (got < c.want*3/4 || got > c.want*5/4) {
				t.Errorf("%s: %d bytes per second after %d s, want %d", c.name, got, at, c.want)
				break
			}
		}
	}
}
