package retention_test

import (
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"

	"queen/broker/state/retention"
	"queen/stages/record"
)

const second = record.Micros(1_000_000)

func TestCutoff(t *testing.T) {
	const now = 10_000 * second
	at := func(s int64) record.Micros { return record.Micros(s) * second }
	sink := func(position, wait int64) []retention.Sink {
		return []retention.Sink{{Position: at(position), Wait: at(wait)}}
	}

	exempt := func(from, margin, limit int64) []retention.Exemption {
		return []retention.Exemption{{From: at(from), Margin: at(margin), AgeLimit: limit, SizeLimit: limit}}
	}
	minute := retention.Rules{Seconds: 60}
	size := retention.Rules{Bytes: 1, ExcessBelow: at(9990)}

	for name, tc := range map[string]struct {
		rules      retention.Rules
		sinks      []retention.Sink
		exemptions []retention.Exemption
		want       int64
	}{
		"nothing is set":              {retention.Rules{}, nil, nil, 0},
		"by age":                      {minute, nil, nil, 9940},
		"always":                      {retention.Rules{MaxWait: 70}, nil, nil, 9930},
		"the younger of both":         {retention.Rules{Seconds: 60, MaxWait: 70}, nil, nil, 9940},
		"longer than the clock":       {retention.Rules{Seconds: 20_000}, nil, nil, 0},
		"longer than any clock":       {retention.Rules{Seconds: 1 << 62}, nil, nil, 0},
		"a sink keeps up":             {minute, sink(9950, 665), nil, 9940},
		"it waits for a sink":         {minute, sink(9700, 665), nil, 9700},
		"as long as the sink says":    {minute, sink(5000, 665), nil, 9275},
		"maxWaitTimeSeconds waits":    {retention.Rules{MaxWait: 60}, sink(5000, 665), nil, 9275},
		"held, the sink keeps up":     {minute, nil, exempt(9999, 0, 3600), 9940},
		"held for the sink":           {minute, nil, exempt(8000, 0, 3600), 8000},
		"held with a margin":          {minute, nil, exempt(8000, 60, 3600), 7940},
		"held up to the cap":          {minute, nil, exempt(5000, 0, 3600), 6400},
		"held without a pointer":      {minute, nil, exempt(0, 60, 3600), 6400},
		"held without a limit":        {minute, sink(1, 665), exempt(1, 0, retention.Unlimited), 1},
		"held by size, no margin":     {size, nil, exempt(8000, 60, 3600), 8000},
		"held by size, no limit":      {size, nil, exempt(1, 0, retention.Unlimited), 1},
		"the earliest of two":         {minute, nil, append(exempt(9000, 0, 3600), exempt(8000, 0, 3600)...), 8000},
		"maxWaitTimeSeconds, held":    {retention.Rules{MaxWait: 60}, nil, exempt(5000, 0, retention.Unlimited), 9940},
		"the slowest of several":      {minute, append(sink(9800, 665), sink(9700, 665)...), nil, 9700},
		"a wait that is over for one": {minute, append(sink(0, 100), sink(9900, 665)...), nil, 9840},
	} {
		if got := tc.rules.Cutoff(retention.Clock{Now: now}, tc.sinks, tc.exemptions); got != at(tc.want) {
			t.Errorf("%s: %d s, want %d s", name, got/second, tc.want)
		}
	}

	earliest := []retention.Sink{{Position: record.Beginning, Wait: 665 * second}}
	if got := minute.Cutoff(retention.Clock{Now: now}, earliest, nil); got != at(9275) {
		t.Errorf("from the beginning: %d s", got/second)
	}
}

// TestRemovedMatchesModel compares Removed with a simple model: an array that says for each
// timestamp whether it still exists.
func TestRemovedMatchesModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	const top = 60
	for range 2000 {
		var r retention.Removed
		var exists [top]bool
		for i := range exists {
			exists[i] = true
		}

		for range 6 {
			before := record.Micros(rng.IntN(top))
			var frozen []retention.Span
			for range rng.IntN(3) {
				from := record.Micros(rng.IntN(top))
				frozen = append(frozen, retention.Span{From: from, To: from + record.Micros(rng.IntN(20))})
			}

			in := func(spans []retention.Span, ts int) (n int) {
				for _, s := range spans {
					if s.From <= record.Micros(ts) && record.Micros(ts) < s.To {
						n++
					}
				}
				return n
			}

			removable := r.Removable(before, frozen)
			for ts := range top {
				want := exists[ts] && record.Micros(ts) < before && in(frozen, ts) == 0
				if n := in(removable, ts); n > 1 || n == 1 != want {
					t.Fatalf("%+v, before %d, frozen %v: removable spans %v, %d of them contain %d",
						r, before, frozen, removable, n, ts)
				}
				if want {
					exists[ts] = false
				}
			}

			below := r.Below
			r = r.Remove(before, frozen)
			if r.Below < below {
				t.Fatalf("below went back from %d to %d", below, r.Below)
			}

			from := record.Micros(rng.IntN(top))
			live := r.Live(from, top)
			for ts := range top {
				if r.IsLive(record.Micros(ts)) != exists[ts] ||
					in(live, ts) == 1 != (exists[ts] && record.Micros(ts) >= from) {
					t.Fatalf("%+v: at %d there is %v, from %d on live is %v", r, ts, exists[ts], from, live)
				}
			}

			last := record.Micros(-1)
			for _, k := range r.Kept {
				if k.Empty() || k.From <= last || k.To > r.Below {
					t.Fatalf("%+v is out of order", r)
				}
				last = k.To
			}
		}
	}
}

func TestFrozenReturnsOpenWindows(t *testing.T) {
	open := retention.Span{From: 3, To: 9}
	if diff := cmp.Diff([]retention.Span{open},
		retention.Frozen([]retention.Sink{{}, {Position: 3, Open: open}})); diff != "" {
		t.Error(diff)
	}
}

func TestClockRemembersALimitedNumberOfPauses(t *testing.T) {
	var clock retention.Clock
	for range 5000 { // 1 s of running, then a pause of 9 s
		clock.Now += 10 * second
		clock.Pauses = retention.AddPause(clock.Pauses, retention.Span{From: clock.Now - 9*second, To: clock.Now})
	}
	if len(clock.Pauses) != 1024 {
		t.Errorf("%d pauses, want 1024", len(clock.Pauses))
	}
	if got := clock.Now - clock.Rewind(665*second).Now; got != 6650*second {
		t.Errorf("a wait of 665 s began %d s ago, want 6650 s", got/second)
	}
}
