package window

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"queen/stages"
	"queen/stages/record"
)

// trial is one random queue: what was pushed, and the rules for its windows.
type trial struct {
	rules     Rules
	position  record.Micros
	appends   []stages.AppendSize
	watermark record.Micros // above all appends
}

func newTrial(rng *rand.Rand) trial {
	const hour = int64(time.Hour / time.Microsecond)
	tr := trial{rules: Rules{
		Target: 1 + rng.Int64N(60),
		MaxAge: math.MaxInt64,
		Align:  []Align{Hour, Day, None}[rng.IntN(3)],
	}}
	if rng.IntN(2) == 0 {
		tr.rules.MaxAppends = 1 + rng.Int64N(12)
	}

	ts := record.Micros(rng.Int64N(4*hour) - 2*hour)
	tr.position = ts
	if rng.IntN(3) == 0 {
		tr.position = record.Beginning
	}

	for range rng.IntN(200) {
		switch rng.IntN(8) {
		case 0, 1, 2, 3: // the same timestamp again
		case 4, 5:
			ts++
		case 6:
			ts = ts.Add(time.Duration(rng.Int64N(int64(20 * time.Minute))))
		case 7:
			if rng.IntN(4) == 0 {
				ts = ts.Add(time.Duration(rng.Int64N(int64(60 * time.Hour))))
			} else {
				ts = ts.Add(time.Hour - 1).Floor(time.Hour) // exactly on a boundary
			}
		}
		tr.appends = append(tr.appends, stages.AppendSize{TS: ts, Weight: rng.Int64N(20)})
	}

	tr.watermark = ts.Add(time.Duration(rng.Int64N(int64(2*time.Hour)))) + 1
	return tr
}

// sourceBatches splits the appends like package source: in all batches but the last, the watermark
// is the timestamp of the last append.
func (tr trial) sourceBatches(rng *rand.Rand) []stages.Batch {
	var out []stages.Batch
	rest := tr.appends
	for len(rest) > 0 {
		n := 1 + rng.IntN(len(rest))
		out = append(out, stages.Batch{Appends: rest[:n], Watermark: rest[n-1].TS})
		rest = rest[n:]
	}
	return append(out, stages.Batch{Watermark: tr.watermark})
}

// arbitraryBatches splits the appends at random, and gives each batch a random valid watermark. The
// watermark may even be below the batch's own appends.
func (tr trial) arbitraryBatches(rng *rand.Rand) []stages.Batch {
	var out []stages.Batch
	rest, low := tr.appends, record.Beginning
	for len(rest) > 0 {
		n := rng.IntN(min(len(rest), 9) + 1)
		b := stages.Batch{Appends: rest[:n]}
		rest = rest[n:]
		high := tr.watermark
		if len(rest) > 0 {
			high = rest[0].TS
		}
		from := max(low, tr.appends[0].TS.Add(-time.Hour))
		b.Watermark = from + record.Micros(rng.Int64N(max(int64(high-from), 0)+1))
		low = b.Watermark
		out = append(out, b)
	}
	return append(out, stages.Batch{Watermark: tr.watermark})
}

// run passes the batches to Cutter.Do, and checks the invariants of every window that closes.
func (tr trial) run(t *testing.T, batches []stages.Batch) []stages.Window {
	return tr.cut(t, batches, false)
}

// fill is like run, but passes the appends to Cutter.Fill, as happens while no pipeline runs. It
// also checks that Fill predicts when Do emits a window.
func (tr trial) fill(t *testing.T, batches []stages.Batch) []stages.Window {
	return tr.cut(t, batches, true)
}

func (tr trial) cut(t *testing.T, batches []stages.Batch, fill bool) []stages.Window {
	c, err := New(tr.rules, tr.position, 5, nil)
	if err != nil {
		t.Fatal(err)
	}

	var out []stages.Window
	end, k := tr.position, uint64(5)
	for _, b := range batches {
		before := k
		due, err := false, error(nil)
		if fill {
			if due, err = c.Fill(b); err != nil {
				t.Fatal(err)
			}
			b.Appends = nil
		}

		err = c.Do(t.Context(), b, func(w stages.Window) error {
			if w.End > b.Watermark {
				t.Errorf("window %+v ends above the watermark %d", w, b.Watermark)
			}
			if w.Start != end || w.K != k || w.KeyStart < w.Start || w.KeyStart >= w.End {
				t.Errorf("window %+v comes after %d, k %d", w, end, k)
			}

			end, k = w.End, k+1
			out = append(out, w)
			tr.checkContent(t, w)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if fill && due != (k > before) {
			t.Errorf("watermark %d: due %v, %d windows", b.Watermark, due, k-before)
		}
	}

	s := c.Status()
	var weight, n int64
	for _, m := range tr.appends {
		if m.TS >= end {
			weight, n = weight+m.Weight, n+1
		}
	}
	if s.Weight != weight || s.Appends != n || c.HasPending() == (n == 0) {
		t.Errorf("status %+v, %d appends of weight %d are open", s, n, weight)
	}
	return out
}

func (tr trial) checkContent(t *testing.T, w stages.Window) {
	var weight, n int64
	for _, m := range tr.appends {
		if m.TS < w.Start || m.TS >= w.End {
			continue
		}
		weight, n = weight+m.Weight, n+1
		if m.TS < w.KeyStart ||
			(tr.rules.Align.unit() > 0 && tr.rules.Align.floor(m.TS) != tr.rules.Align.floor(w.KeyStart)) {
			t.Errorf("window %+v holds %d", w, m.TS)
		}
	}
	if n == 0 || weight != w.Weight || n != w.Appends {
		t.Errorf("window %+v holds %d appends of weight %d", w, n, weight)
	}
}

// content returns the timestamps of each window.
func (tr trial) content(windows []stages.Window) [][]record.Micros {
	var out [][]record.Micros
	for _, w := range windows {
		var in []record.Micros
		for _, m := range tr.appends {
			if m.TS >= w.Start && m.TS < w.End {
				in = append(in, m.TS)
			}
		}
		out = append(out, in)
	}
	return out
}

// want computes the expected timestamps of each window from the rules for size, boundary and number
// of appends. It uses no Cutter and no batches.
func (tr trial) want() [][]record.Micros {
	var out [][]record.Micros
	var open []record.Micros
	var weight int64
	full := func(more int) bool {
		limit := int(tr.rules.MaxAppends)
		return weight >= tr.rules.Target || (limit > 0 && len(open)+more > limit)
	}

	for rest := tr.appends; len(rest) > 0; {
		ts, n := rest[0].TS, 1
		for n < len(rest) && rest[n].TS == ts {
			n++
		}

		crossed := len(open) > 0 && tr.rules.Align.unit() > 0 &&
			tr.rules.Align.floor(open[0]) != tr.rules.Align.floor(ts)
		if len(open) > 0 && (crossed || full(n)) {
			out, open, weight = append(out, open), nil, 0
		}
		for _, m := range rest[:n] {
			open, weight = append(open, m.TS), weight+m.Weight
		}
		rest = rest[n:]
	}

	if len(open) > 0 {
		u := tr.rules.Align.unit()
		if full(1) || (u > 0 && tr.watermark >= tr.rules.Align.floor(open[0]).Add(u)) {
			out = append(out, open)
		}
	}
	return out
}

func checkTrial(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 17))
	tr := newTrial(rng)
	want := tr.want()
	first := tr.run(t, tr.sourceBatches(rng))
	if got := tr.content(first); !slices.EqualFunc(want, got, slices.Equal[[]record.Micros]) {
		t.Errorf("with source batches: %s", cmp.Diff(want, got))
	}

	for range 3 {
		if again := tr.run(t, tr.sourceBatches(rng)); !slices.Equal(first, again) {
			t.Errorf("with different batches: %s", cmp.Diff(first, again))
		}
		if got := tr.content(tr.run(t, tr.arbitraryBatches(rng))); !slices.EqualFunc(want, got,
			slices.Equal[[]record.Micros]) {
			t.Errorf("with arbitrary batches: %s", cmp.Diff(want, got))
		}
		if got := tr.content(tr.fill(t, tr.arbitraryBatches(rng))); !slices.EqualFunc(want, got,
			slices.Equal[[]record.Micros]) {
			t.Errorf("filled first: %s", cmp.Diff(want, got))
		}
	}

	tr.rules.MaxAge = time.Duration(rng.Int64N(int64(30 * time.Minute)))
	tr.rules.MinInterval = time.Duration(rng.Int64N(2) * rng.Int64N(int64(30*time.Minute)))
	tr.run(t, tr.sourceBatches(rng))
	batches := tr.arbitraryBatches(rng)
	if run, filled := tr.run(t, batches), tr.fill(t, batches); !slices.Equal(run, filled) {
		t.Errorf("closed by age, filled first: %s", cmp.Diff(run, filled))
	}
}

// No matter how the appends are split into batches, windows are contiguous, never split a
// timestamp, stay within their hour or day, and never end above the watermark. Without the age
// rule, the windows also always have the same records.
func TestWindowsAreIndependentOfBatching(t *testing.T) {
	for seed := range uint64(2000) {
		checkTrial(t, seed)
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

// FuzzCutting runs the checks of TestWindowsAreIndependentOfBatching for any seed.
func FuzzCutting(f *testing.F) {
	f.Add(uint64(1))
	f.Fuzz(checkTrial)
}

// The memory of a cutter does not grow with the window.
func TestCutterMemoryIsConstant(t *testing.T) {
	c, err := New(Rules{Target: math.MaxInt64, MaxAge: math.MaxInt64, Align: None}, 0, 1, nil)
	if err != nil {
		t.Fatal(err)
	}

	none := func(stages.Window) error { return nil }
	ts := record.Micros(0)
	for range 100 {
		b := stages.Batch{}
		for range 4096 {
			ts++
			b.Appends = append(b.Appends, stages.AppendSize{TS: ts, Weight: 1})
		}
		b.Watermark = ts

		if err := c.Do(t.Context(), b, none); err != nil {
			t.Fatal(err)
		}
		if len(c.pending) != 1 || cap(c.pending) > 8 {
			t.Fatalf("%d timestamps held, capacity for %d", len(c.pending), cap(c.pending))
		}
	}
}

func BenchmarkCutter(b *testing.B) {
	c, err := New(Rules{Target: 1 << 27, MaxAge: time.Hour, Align: Hour}, 0, 1, nil)
	if err != nil {
		b.Fatal(err)
	}
	none := func(stages.Window) error { return nil }
	batch := stages.Batch{Appends: make([]stages.AppendSize, 4096)}
	for b.Loop() {
		for i := range batch.Appends {
			batch.Watermark++
			batch.Appends[i] = stages.AppendSize{TS: batch.Watermark, Weight: 300}
		}
		if err := c.Do(b.Context(), batch, none); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/4096, "ns/append")
}
