package chaos

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// sample is a measurement, with its time since the start of the run.
type sample struct {
	at    time.Duration
	value float64
}

const (
	sampleEvery = 5 * time.Second
	// A period must be longer than the cycles of retention and snapshots, and than an outage.
	minPeriod  = 2 * time.Minute
	minSamples = 8 // in each period
)

var (
	errGrows       = errors.New("keeps growing")
	errCannotJudge = errors.New("growth cannot be judged")
)

// judgeGrowth decides whether a value keeps growing between the times from and to.
//
// A healthy value is not flat. It rises and falls with retention and snapshots, it is high during an
// outage, and it may step up once when a cache fills. Only a leak also raises its low points again
// and again. So judgeGrowth divides the time into three periods, and takes the lower quartile of each
// as its level. The value keeps growing if the level rises by more than allowance in all, and each of
// the two steps has more than a quarter of allowance.
func judgeGrowth(samples []sample, from, to time.Duration, allowance float64) (levels [3]float64, _ error) {
	period := (to - from) / 3
	if period < minPeriod {
		return levels, fmt.Errorf("%w in less than %s", errCannotJudge, 3*minPeriod)
	}

	for i := range levels {
		start := from + time.Duration(i)*period
		var values []float64
		for _, s := range samples {
			if start <= s.at && s.at < start+period {
				values = append(values, s.value)
			}
		}
		if len(values) < minSamples {
			return levels, fmt.Errorf("%w with %d samples from %s to %s",
				errCannotJudge, len(values), start, start+period)
		}

		slices.Sort(values)
		levels[i] = values[len(values)/4]
	}

	smallerStep := min(levels[1]-levels[0], levels[2]-levels[1])
	if levels[2]-levels[0] > allowance && smallerStep > allowance/4 {
		return levels, errGrows
	}
	return levels, nil
}

func TestOnlyALeakCountsAsGrowth(t *testing.T) {
	const (
		allowance = 10
		from, to  = 6 * time.Minute, 33 * time.Minute
	)

	// Each shape is a function of the minute.
	type shape = func(minute float64) float64
	leak := func(m float64) float64 { return m }
	sawTeeth := func(m float64) float64 { return 20 * math.Mod(m, 1.7) }
	warmUp := func(m float64) float64 { return 500 * (1 - math.Exp(-m/3)) }
	r := rand.New(rand.NewPCG(1, 1))
	noise := func(float64) float64 { return 15 * r.Float64() }
	during := func(start, end, height float64) shape {
		return func(m float64) float64 {
			if start <= m && m < end {
				return height
			}
			return 0
		}
	}
	outages := []shape{during(17, 21, 300), during(27, 33, 900)}

	for name, c := range map[string]struct {
		shapes []shape // they are added up
		want   error
	}{
		"flat":                           {nil, nil},
		"saw teeth":                      {[]shape{sawTeeth, noise}, nil},
		"warm-up":                        {[]shape{warmUp}, nil},
		"a cache that fills late":        {[]shape{func(m float64) float64 { return 5 * min(m, 16) }}, nil},
		"one step":                       {[]shape{during(22, 99, 100)}, nil},
		"ever worse outages":             {outages, nil},
		"ever shallower dips":            {[]shape{during(7, 8, -80), during(16, 17, -40)}, nil},
		"shrinking":                      {[]shape{func(m float64) float64 { return -m }}, nil},
		"growth within the allowance":    {[]shape{func(m float64) float64 { return m / 2 }}, nil},
		"leak":                           {[]shape{leak}, errGrows},
		"leak under saw teeth":           {[]shape{leak, sawTeeth, noise}, errGrows},
		"leak after a warm-up":           {[]shape{leak, warmUp}, errGrows},
		"leak with an early outage":      {[]shape{leak, during(6, 11, 900)}, errGrows},
		"leak at every outage":           {[]shape{func(m float64) float64 { return 4 * math.Floor(m/4) }}, errGrows},
		"leak that begins late":          {[]shape{func(m float64) float64 { return 3 * max(m-15, 0) }}, errGrows},
		"leak that a last outage resets": {[]shape{leak, during(32, 33, -32)}, errGrows},
	} {
		var samples []sample
		for at := time.Duration(0); at < to; at += sampleEvery {
			value := 100.0
			for _, f := range c.shapes {
				value += f(at.Minutes())
			}
			samples = append(samples, sample{at, value})
		}

		if levels, err := judgeGrowth(samples, from, to, allowance); !errors.Is(err, c.want) {
			t.Errorf("%s: levels %.1f, verdict %v, want %v", name, levels, err, c.want)
		}
	}
}

func TestTooFewSamplesAreNoVerdict(t *testing.T) {
	var samples []sample
	for at := time.Duration(0); at < 10*time.Minute; at += sampleEvery {
		samples = append(samples, sample{at, 1})
	}
	for name, c := range map[string]struct {
		from, to time.Duration
		want     error
	}{
		"just enough":            {0, 3 * minPeriod, nil},
		"a short run":            {0, 3*minPeriod - time.Second, errCannotJudge},
		"an end in the warm-up":  {4 * time.Minute, time.Minute, errCannotJudge},
		"samples that end early": {0, 15 * time.Minute, errCannotJudge},
	} {
		if _, err := judgeGrowth(samples, c.from, c.to, 10); !errors.Is(err, c.want) {
			t.Errorf("%s: verdict %v, want %v", name, err, c.want)
		}
	}
}
