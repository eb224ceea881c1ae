package diskspace

import (
	"time"

	"queen/internal/base/rolling"
)

// Used disk space is a sawtooth even if the amount of data is constant: the raft log grows by 512
// MiB until a snapshot truncates it, and retention removes whole segments. Extending the rising
// edge of a tooth would predict a full disk all the time.
//
// So growth is measured between the lowest points of four consecutive periods, and counts only if
// all three rises are at least minDiskRise. With lows of 10, 13, 15 and 18 GiB in periods of 10
// minutes, the growth is the smallest rise: 2 GiB per 10 minutes.
//
//   - A tooth that is shorter than a period does not change the lows.
//   - A longer tooth of less than 1.5 GiB is too small for three rises.
//   - A jump that is shorter than a period, such as an import, causes at most two rises.
const (
	minDiskRise = 512 << 20
	diskPeriods = 4

	shortDiskPeriod = 10 * time.Minute // finds growth of 3 GiB per hour or more within 40 minutes
	longDiskPeriod  = time.Hour        // finds growth of 512 MiB per hour or more within 4 hours
)

// diskGrowth estimates how fast a disk fills.
type diskGrowth struct{ used rolling.Min }

func newDiskGrowth() *diskGrowth {
	return &diskGrowth{used: rolling.Min{Step: 30 * time.Second, Span: diskPeriods * longDiskPeriod}}
}

// observe records the used bytes of the disk, and returns the growth in bytes per second. The
// result is 0 unless the growth is steady.
func (g *diskGrowth) observe(now time.Time, used int64) int64 {
	g.used.Add(now, used)
	return max(g.rate(now, shortDiskPeriod), g.rate(now, longDiskPeriod))
}

func (g *diskGrowth) rate(now time.Time, period time.Duration) int64 {
	var lows [diskPeriods]int64 // newest first
	for i := range lows {
		low, ok := g.used.Lowest(now.Add(-time.Duration(i)*period), period)
		if !ok {
			return 0
		}
		lows[i] = low
	}
	rise := min(lows[0]-lows[1], lows[1]-lows[2], lows[2]-lows[3])
	if rise < minDiskRise {
		return 0
	}
	return rise / int64(period.Seconds())
}
